"""A pool in batches: python fill_job.py POOL WORKERS [ADDRESS].  With an address, the workers are those of dask.

It prints an empty line when it has its data, and starts its workers at the first line of input.  Each line gives every
worker a task of so many CPU seconds.  The answer has, for each worker, its PID and its CPU time so far.
"""

import importlib
import json
import multiprocessing
import os
import sys
import time
import zlib
from collections.abc import Callable, Iterable
from typing import Any

DATA_BYTES = 200 * 10**6
_HOLD_S = 1.0
"""A task takes at least so long, so that one worker does not take all."""
_data: list[bytes] = []
Answer = tuple[int, float, int]


def _fit_trees() -> int:
    features = importlib.import_module("numpy").random.default_rng(1).random((200, 5))
    forest = importlib.import_module("sklearn.ensemble").RandomForestClassifier(3, random_state=1)
    return int(forest.fit(features, features[:, 0] > 0.5).predict(features).sum())


def _group_rows() -> int:
    table = importlib.import_module("pandas").DataFrame({"key": [1, 2, 3] * 1000, "value": range(3000)})
    return int(table.groupby("key")["value"].sum().max())


def _sum_data() -> int:
    return zlib.crc32(b"".join(one[::4096] for one in _data))


STEPS = {"scikit-learn": _fit_trees, "pandas": _group_rows, "data": _sum_data}


def work(task: tuple[str, float]) -> Answer:
    """Returns the PID, the CPU time so far, and the result."""
    pool, seconds = task
    result, end = STEPS[pool](), time.process_time() + seconds
    while time.process_time() < end:
        sum(range(20_000))
    time.sleep(_HOLD_S)
    return os.getpid(), time.process_time(), result


def _mapper(pool: str, workers: int, address: str) -> Callable[[list[Any]], Iterable[Answer]]:
    if address:
        pools_job = importlib.import_module("pools_job")
        client = pools_job.import_dask(address).Client(f"tcp://{address}:{pools_job.DASK_PORT}")
        client.wait_for_workers(workers)
        return lambda tasks: client.gather(client.map(work, tasks, pure=False))
    if pool == "scikit-learn":
        joblib = importlib.import_module("joblib")
        return lambda tasks: joblib.Parallel(workers, batch_size=1)(map(joblib.delayed(work), tasks))
    forked = multiprocessing.get_context("fork").Pool(workers)
    return lambda tasks: forked.map(work, tasks, 1)


def serve(pool: str, workers: int, address: str = "") -> None:
    """Exits with a message if a result is wrong."""
    if pool == "data" and not address:
        _data.append(os.urandom(DATA_BYTES))
    expected, run = STEPS[pool](), None
    print(flush=True)
    for line in iter(sys.stdin.readline, ""):
        run, answers = run or _mapper(pool, workers, address), {}
        while len(answers) < workers:
            for pid, cpu_s, result in run([(pool, float(line))] * workers):
                if result != expected:
                    sys.exit(f"The result of worker {pid} is wrong.")
                answers[pid] = cpu_s
        print(json.dumps(answers), flush=True)


if __name__ == "__main__":  # joblib and dask would send the code of __main__ with each task
    importlib.import_module("fill_job").serve(sys.argv[1], int(sys.argv[2]), *sys.argv[3:])
