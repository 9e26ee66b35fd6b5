"""A pool with one worker in a long task, and two that wait for a task.

The argument is "pool", "multiprocess", "executor" or "joblib".  It prints the workers' PIDs.  After a line of input it
begins the long task.  After another it adds more tasks, lets the long task end, and prints all results.
"""

import concurrent.futures
import multiprocessing
import os
import sys
import tempfile
import time

WORKERS = 3


def pid():
    time.sleep(0.1)
    return os.getpid()


def square(number, flag):
    while not os.path.exists(flag):
        time.sleep(0.2)
    return number * number


def submitter(kind):
    """Returns a function that starts a task, and that in turn returns a function which waits for the result."""
    if kind in ("pool", "multiprocess"):
        pool = (multiprocessing if kind == "pool" else __import__(kind)).Pool(WORKERS)
        return lambda function, *arguments: pool.apply_async(function, arguments).get
    if kind == "joblib":
        from joblib.externals.loky import get_reusable_executor

        executor = get_reusable_executor(WORKERS, timeout=300)
    else:
        executor = concurrent.futures.ProcessPoolExecutor(WORKERS)
    return lambda *task: executor.submit(*task).result


def use_all_workers(submit):
    workers = set()
    while len(workers) < WORKERS:
        workers |= {wait() for wait in [submit(pid) for _ in range(WORKERS)]}
    return workers


if __name__ == "__main__":
    submit = submitter(sys.argv[1])
    print(*use_all_workers(submit), ".", flush=True)
    input()
    use_all_workers(submit)
    with tempfile.TemporaryDirectory() as directory:
        waits = [submit(square, 0, f"{directory}/flag")]
        submit(pid)()  # so the long task has been taken
        print("begun", flush=True)
        input()
        waits += [submit(square, number, directory) for number in range(1, 6)]
        os.mkdir(f"{directory}/flag")
        print([wait() for wait in waits], "done", flush=True)
