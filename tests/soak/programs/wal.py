"""Workers commit rows to one SQLite database in WAL mode.  They compute before they open it, and between commits."""

import contextlib
import multiprocessing
import sqlite3

WORKERS, ROWS = 3, 120


def connect():
    return contextlib.closing(sqlite3.connect("rows.db", timeout=400, isolation_level=None))


def work(worker):
    for part in range(2):  # the second connection is opened while the others write
        sum(range(20_000_000 * (worker + 1) // WORKERS))
        with connect() as database:
            for row in range(part * ROWS // 2, (part + 1) * ROWS // 2):
                database.execute("BEGIN IMMEDIATE")
                database.execute("INSERT INTO rows VALUES(?, ?)", (worker, row))
                database.execute("UPDATE total SET value = value + 1")
                database.execute("COMMIT")
                value, count = database.execute("SELECT value, (SELECT count(*) FROM rows) FROM total").fetchone()
                assert value == count, (value, count)
                sum(range(300_000))


with connect() as database:
    database.executescript(
        "PRAGMA journal_mode = WAL; CREATE TABLE rows(worker, row); CREATE TABLE total AS SELECT 0 AS value"
    )
workers = [multiprocessing.get_context("fork").Process(target=work, args=(number,)) for number in range(WORKERS)]
for one in workers:
    one.start()
for one in workers:
    one.join()
print([one.exitcode for one in workers])
with connect() as database:
    for query in ("SELECT worker, count(*), sum(row) FROM rows GROUP BY worker", "SELECT * FROM total"):
        print(database.execute(query).fetchall())
    print(database.execute("PRAGMA integrity_check").fetchall())
