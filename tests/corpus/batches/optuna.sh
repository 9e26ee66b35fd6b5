# Workers that keep their trials in one SQLite database.  Each has a study of its own, so that their order has no effect.
cat >search.py <<'END'
import math, sys
import optuna

def objective(trial):
    x, terms = trial.suggest_float("x", -3, 3), trial.suggest_int("terms", 1_000_000, 2_000_000)
    return sum(math.sin(x * k) / k for k in range(1, terms))

name = sys.argv[1]
study = optuna.create_study(storage="sqlite:///trials.db", study_name=name, sampler=optuna.samplers.TPESampler(seed=int(name)))
study.optimize(objective, n_trials=14)
with open(f"out/{name}", "w") as result:
    print([(trial.params, trial.value) for trial in study.trials], file=result)
END
python3 -c 'import optuna; optuna.storages.RDBStorage("sqlite:///trials.db")'
seq 6 | xargs -P6 -n1 python3 search.py
