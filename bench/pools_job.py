"""The pool that bench/pools.py measures.  It checks every result.

    pools_job.py pool|executor|joblib|dask WORKERS ADDRESS
    pools_job.py dask_scheduler|dask_worker ARGUMENT... ADDRESS

ADDRESS is the node's own.  For each line "COUNT SECONDS BYTES spin|sleep" of its input, a pool runs so many tasks, and
prints the PID and the core of each as JSON.  The payload goes to the worker and comes back.
"""

import concurrent.futures
import ctypes
import importlib
import json
import multiprocessing
import os
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

DASK_PORT = 8786
Task = tuple[int, float, bool, bytes]
Result = tuple[int, int, int, bytes]
_LIBC = ctypes.CDLL(None)


def work(task: Task) -> Result:
    """Uses a fixed CPU time, so that the speed of the machine does not change the work."""
    number, seconds, spins, payload = task
    end = time.thread_time() + seconds
    while spins and time.thread_time() < end:
        sum(range(2000))
    if not spins:
        time.sleep(seconds)
    return number, os.getpid(), _LIBC.sched_getcpu(), payload


def import_dask(address: str) -> Any:
    """dask would find its own address by connecting a socket to a public name server."""
    distributed = importlib.import_module("distributed")
    if not hasattr(distributed.utils, "_get_ip"):
        sys.exit("This version of dask cannot be told its address.")
    distributed.utils._get_ip = lambda *_, **__: address
    return distributed


def _mapper(kind: str, workers: int, address: str) -> Callable[[list[Task]], Iterable[Result]]:
    function = importlib.import_module("pools_job").work  # joblib and dask would send the code of __main__ each time
    if kind == "pool":
        return partial(multiprocessing.Pool(workers).imap, function)
    if kind == "executor":
        return partial(concurrent.futures.ProcessPoolExecutor(workers).map, function)
    if kind == "joblib":
        joblib = importlib.import_module("joblib")
        return lambda tasks: joblib.Parallel(workers)(map(joblib.delayed(function), tasks))
    client = import_dask(address).Client(f"tcp://{address}:{DASK_PORT}")
    client.wait_for_workers(workers)
    return lambda tasks: client.gather(client.map(function, tasks, pure=False))


def _serve(kind: str, workers: int, address: str) -> None:
    run = _mapper(kind, workers, address)
    for line in iter(sys.stdin.readline, ""):
        count, seconds, size, mode = line.split()
        payloads = [os.urandom(int(size)) for _ in range(8)]  # a batch of joblib would carry equal ones only once
        tasks = [(number, float(seconds), mode == "spin", payloads[number % 8]) for number in range(int(count))]
        places = []
        for task, (number, pid, core, payload) in zip(tasks, run(tasks), strict=True):
            if (number, payload) != (task[0], task[3]):
                sys.exit(f"The result of task {task[0]} is wrong.")
            places.append((pid, core))
        print(json.dumps(places), flush=True)


if __name__ == "__main__":
    if sys.argv[1].startswith("dask_"):
        import_dask(sys.argv[-1])
        importlib.import_module(f"distributed.cli.{sys.argv[1]}").main([*sys.argv[2:-1], "--host", sys.argv[-1]])
    else:
        _serve(sys.argv[1], int(sys.argv[2]), sys.argv[3])
