"""Each task opens a DuckDB database for reading, which takes a record lock, and queries it."""

from concurrent.futures import ProcessPoolExecutor

import duckdb
from spin import TASKS


def task(number):
    with duckdb.connect("sales.duckdb", read_only=True) as base:
        base.execute("set enable_progress_bar = false")  # it would appear in the output of a slow run
        return base.execute("select min(md5((price * range + ?)::text)) from sales, range(12)", [number]).fetchone()


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(task, TASKS)))
