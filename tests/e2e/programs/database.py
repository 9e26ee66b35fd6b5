"""Increments a counter in the shared SQLite database FILE until told to stop, then prints how often it did."""

import select
import sqlite3
import sys
import time

database = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
print("ready", flush=True)
times = 0
# SQLite's locking is not fair: a migrated process needs a gap of about 5 ms in which no other writer begins.
while not select.select([sys.stdin], [], [], 0.02)[0]:
    database.execute("BEGIN IMMEDIATE")
    (value,) = database.execute("SELECT value FROM counter").fetchone()
    time.sleep(0.001)
    database.execute("UPDATE counter SET value = ?", (value + 1,))
    database.execute("INSERT INTO log VALUES (?, ?)", (value + 1, "x" * 500))
    database.execute("COMMIT")
    times += 1
print(times, flush=True)
