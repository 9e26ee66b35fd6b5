"""Each task reads a CSV file with pandas, and summarizes it."""

from concurrent.futures import ProcessPoolExecutor

import pandas as pd
from spin import TASKS


def task(number):
    prices = pd.read_csv("sales.csv").groupby("shop")["price"]
    return int(prices.apply(lambda price: (price % (1000 + number)).nunique()).sum())


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(task, TASKS)))
