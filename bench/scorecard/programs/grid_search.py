"""scikit-learn's grid search on all processors."""

from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import GridSearchCV
from spin import TASKS

search = GridSearchCV(
    RandomForestClassifier(30, random_state=1), {"max_depth": [8 + n for n in TASKS]}, cv=3, n_jobs=-1
)
print(search.fit(*make_classification(3000, random_state=1)).cv_results_["mean_test_score"].round(6))
