"""pool.py INDEX WORKER RUN ITEMS PAUSE_S: a job like worker.pl, whose rows are made by a pool of one process.

That process stands for the job: its PID is told on standard error, and the pool ends by the signal that ends it.  A
pause consists of short tasks.  The process counts its tasks, so the pool notices one that is lost or done twice.
"""

import itertools
import multiprocessing
import os
import sys
import time
from concurrent.futures.process import BrokenProcessPool, ProcessPoolExecutor

TASK_S = 0.1
index, worker, number, items, pause_s = *sys.argv[1:4], int(sys.argv[4]), float(sys.argv[5])
tasks = itertools.count()


def task(row: str) -> tuple[int, str]:
    time.sleep(0 if row else TASK_S)
    return next(tasks), row


def run(row: str = "") -> str:
    if (result := pool.submit(task, row).result()) != (next(tasks), row):
        sys.exit(f"a task has given {result}")
    return result[1]


def pause_until(gate: str) -> bool:
    if is_paused := bool(pause_s) and not os.path.exists(f"../gates/{gate}"):
        for _ in range(round(pause_s / TASK_S)):
            run()
    return is_paused


with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
    pid = pool.submit(os.getpid).result()
    (process,) = multiprocessing.active_children()
    os.write(2, f"pid {index} {pid}\n".encode())
    try:
        while pause_until("go"):
            pass
        for item in range(1, items + 1):
            pause_until("end")
            os.write(1, run(f"{worker}-{item:02},{number}\n").encode())
        while pause_until("end"):
            pass
    except BrokenProcessPool:
        pool.shutdown()
        os.kill(os.getpid(), -process.exitcode)
