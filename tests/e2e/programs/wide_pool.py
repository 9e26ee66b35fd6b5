"""wide_pool.py KIND: a pool of four workers that begin with an exec.  It takes one order in each line, and answers it.

An order is the name of a function below.  A worker waits in its start for as long as the file SCRIPT.hold exists.
"""

import concurrent.futures
import functools
import itertools
import mmap
import multiprocessing
import os
import select
import sys
import tempfile
import threading
import time

WORKERS = 4
SPAWN = multiprocessing.get_context("spawn")
MAPPED = f"{sys.argv[0]}.mapped"


def _meet(folder, work):
    """Returns only when every worker has such a task."""
    open(f"{folder}/{os.getpid()}", "x").close()
    while len(os.listdir(folder)) < WORKERS:
        time.sleep(0.05)
    return work()


def _on_each(work):
    folder = tempfile.mkdtemp()
    return [wait() for wait in [submit(_meet, folder, work) for _ in range(WORKERS)]]


def _counted(number, pause_s):
    time.sleep(pause_s)
    return number * number, os.getpid(), next(vars(sys).setdefault("tasks_done", itertools.count(1)))


def _first_byte():
    if not hasattr(sys, "mapping"):
        with open(MAPPED, "rb") as file:
            sys.mapping = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    return sys.mapping[:1].decode()


def _write_if_among(writers, byte):
    if os.getpid() in writers:
        with open(MAPPED, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping[:1] = byte
        open(f"{MAPPED}.written", "w").close()
    while not os.path.exists(f"{MAPPED}.written"):
        time.sleep(0.001)
    return _first_byte()


def _many_locks():
    locks = [SPAWN.Lock() for _ in range(70)]
    return sum(lock.acquire(False) + lock.acquire(False) for lock in locks)


def _keep(value):
    sys.shared_value = value


def pids():
    return _on_each(os.getpid)


def read_mapping():
    return _on_each(_first_byte)


def write_mapping(letter, *writers):
    """Each worker reads its mapping as soon as one of `writers` has changed the file."""
    return _on_each(functools.partial(_write_if_among, list(map(int, writers)), letter.encode()))


def make_locks():
    return _on_each(_many_locks)


def stream(pause_s):
    """Runs tasks until the next line.  Answers whether each has been done once, and rightly."""
    print("begun", flush=True)
    results = []
    while not select.select([0], [], [], 0)[0]:
        results += [wait() for wait in [submit(_counted, len(results) + one, float(pause_s)) for one in range(12)]]
    input()
    counts = [sorted(one[2] for one in results if one[1] == pid) for pid in {one[1] for one in results}]
    is_right = all(one[0] == number * number for number, one in enumerate(results))
    return [is_right and all(one == list(range(1, len(one) + 1)) for one in counts)]


if __name__ == "__mp_main__":
    threading.Thread(target=time.sleep, args=(3600,), daemon=True).start()  # as numerical libraries do
    while os.path.exists(f"{sys.argv[0]}.hold"):
        time.sleep(0.05)
    SPAWN.Lock()  # as joblib does: it makes and removes a file
elif __name__ == "__main__":
    if sys.argv[1] == "executor":
        pool = concurrent.futures.ProcessPoolExecutor(WORKERS, SPAWN)
    elif sys.argv[1] == "joblib":
        from joblib.externals import loky

        pool = loky.ProcessPoolExecutor(WORKERS)
    else:
        pool = SPAWN.Pool(WORKERS, _keep, [SPAWN.Value("i") if sys.argv[1] == "value" else None])

    def submit(task, *arguments):
        return (
            pool.submit(task, *arguments).result if hasattr(pool, "submit") else pool.apply_async(task, arguments).get
        )

    def children():
        return [child.pid for child in multiprocessing.active_children()]

    with pool:
        print("ready", flush=True)
        for line in sys.stdin:
            order, *words = line.split()
            print(*globals()[order](*words), flush=True)
