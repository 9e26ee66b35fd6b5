"""Writes the table that Polars, pandas and DuckDB read."""

import duckdb

with duckdb.connect("sales.duckdb") as base:
    base.execute("create table sales as select range % 5003 shop, range * 48271 % 99991 price from range(300000)")
    base.execute("copy sales to 'sales.parquet'; copy sales to 'sales.csv'")
