"""Each task reads a Parquet file with Polars, and summarizes it."""

from concurrent.futures import ProcessPoolExecutor

import polars as pl
from spin import TASKS


def task(number):
    sales = pl.read_parquet("sales.parquet")
    prices = ((pl.col("price") * factor % (1000 + number)).cast(pl.String).n_unique() for factor in range(1, 21))
    return sum(sales.group_by("shop").agg(price)["price"].sum() for price in prices)


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(task, TASKS)))
