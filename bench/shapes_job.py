"""Ordinary shapes of parallel work, for bench/shapes.py and the tests.

    python3 shapes_job.py SHAPE STEPS

Four jobs, or four workers of a pool, do STEPS steps in all, and the number of steps that were done is printed. A step
takes a fixed CPU time, so the machine's drift hardly affects the result.
"""

import hashlib
import mmap
import multiprocessing
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

JOBS = 4
STEP_S = 0.25
_BLOCK_BYTES = 12_500_000
_TABLE_BYTES = 600_000_000
_ROUNDS = 8
_TASK_STEPS = 4
_FORK = multiprocessing.get_context("fork")
_SELF = shlex.join([sys.executable, __file__])
_shared: list[Any] = []


def _compute(part: float = 1.0) -> int:
    end_s = time.thread_time() + part * STEP_S
    while time.thread_time() < end_s:
        hashlib.pbkdf2_hmac("sha256", b"password", b"salt", 5000)
    return 1


def _plain(steps: int) -> int:
    return sum(_compute() for _ in range(steps))


def _threads(steps: int) -> int:
    with ThreadPoolExecutor(2) as threads:
        return sum(threads.map(_compute, [1.0] * steps))


def _writing_to(command: str, rows: int, steps: int) -> int:
    with subprocess.Popen(["sh", "-c", command], stdin=subprocess.PIPE) as child:
        assert child.stdin is not None
        for _ in range(steps):
            child.stdin.write(b"row\n" * rows * _compute())
    return 0 if child.returncode else steps


def _loader_child(steps: int) -> int:
    """A child prepares each batch in shared memory."""
    batch, (near, far) = mmap.mmap(-1, 1 << 20), _FORK.Pipe()

    def load() -> None:
        while far.recv():
            batch[0] = _compute(0.2)
            far.send(True)

    _FORK.Process(target=load).start()
    done = 0
    for _ in range(steps):
        batch[0] = 0
        near.send(True)
        done += near.recv() * batch[0] * _compute(0.8)
    near.send(False)
    return done


def _brief_children(steps: int) -> int:
    return sum(_compute() * int(subprocess.check_output(["sh", "-c", "sleep 0.01; echo 1"])) for _ in range(steps))


def _produce(steps: int) -> None:
    for _ in range(steps):
        sys.stdout.buffer.write(bytes(_BLOCK_BYTES * _compute(0.5)))


def _consume(steps: int) -> int:
    return sum(_compute(0.5) for _ in range(steps) if len(sys.stdin.buffer.read(_BLOCK_BYTES)) == _BLOCK_BYTES)


def _sum_of(command: str) -> int:
    return sum(map(int, subprocess.check_output(["sh", "-c", command]).split()))


def _record(step: int) -> None:
    _shared[0][step] = _compute()


def _pool_plain(steps: int) -> int:
    with _FORK.Pool(JOBS) as pool:
        return sum(pool.map(_compute, [1.0] * steps, 1))


def _pool_per_round(steps: int) -> int:
    """As when a function that makes a pool is called in a loop."""
    return sum(_pool_plain(len(range(number, steps, _ROUNDS))) for number in range(_ROUNDS))


def _worker_per_task(steps: int) -> int:
    """Each task of a second gets a new worker, as in a pool that has to contain a leak."""
    tasks = [min(_TASK_STEPS, steps - first) for first in range(0, steps, _TASK_STEPS)]
    with _FORK.Pool(JOBS, maxtasksperchild=1) as pool:
        return sum(pool.map(_plain, tasks, 1))


def _look_up(step: int) -> int:
    return _compute() * int(_shared[0][step * mmap.PAGESIZE % _TABLE_BYTES])


def _large_parent(steps: int) -> int:
    """The workers inherit a table, and only read it."""
    _shared.append(bytearray(b"\1") * _TABLE_BYTES)
    with _FORK.Pool(JOBS) as pool:
        return sum(pool.map(_look_up, range(steps), 1))


def _pool_manager(steps: int) -> int:
    with _FORK.Manager() as manager:
        table = manager.dict()
        with _FORK.Pool(JOBS, _shared.append, [table]) as pool:
            pool.map(_record, range(steps), 1)
        return len(table)


def _pool_unused_page(steps: int) -> int:
    _FORK.RawValue("i")  # Python keeps its page mapped
    return _pool_plain(steps)


def _count(_: int) -> None:
    with _shared[0].get_lock():
        _shared[0].value += 1
    _compute()


def _pool_counter(steps: int) -> int:
    counter = _FORK.Value("i")
    with _FORK.Pool(JOBS, _shared.append, [counter]) as pool:
        pool.map(_count, range(steps), 1)
    return int(counter.value)


def _mark(step: int) -> None:
    _shared[0].get_obj()[step] = _compute()


def _pool_shared_buffer(steps: int) -> int:
    """The workers seem able to leave, but use the memory directly."""
    results = _FORK.Array("b", steps)
    with _FORK.Pool(JOBS, _shared.append, [results]) as pool:
        pool.map(_mark, range(steps), 1)
    return sum(results[:])


_JOBS: dict[str, Callable[[int], int]] = {
    "plain": _plain,
    "threads": _threads,
    "idle-child": lambda steps: _writing_to("exec cat", 0, steps),
    "compressing-child": lambda steps: _writing_to(f"gzip >out{os.getpid()}.gz", 5000, steps),
    "loader-child": _loader_child,
    "brief-children": _brief_children,
    "pipeline": lambda steps: _sum_of(f"{_SELF} produce {steps} | {_SELF} consume {steps}"),
}
_POOLS = {
    "pool-plain": _pool_plain,
    "pool-per-round": _pool_per_round,
    "worker-per-task": _worker_per_task,
    "large-parent": _large_parent,
    "pool-manager": _pool_manager,
    "pool-unused-page": _pool_unused_page,
    "pool-counter": _pool_counter,
    "pool-shared-buffer": _pool_shared_buffer,
}
SHAPES = [*(f"jobs-{name}" for name in _JOBS), *_POOLS]


def main(shape: str, steps: int) -> None:
    """Run a shape, one of its jobs, or a stage of a pipeline."""
    if shape == "produce":
        _produce(steps)
    elif shape.startswith("jobs-"):
        print(_sum_of(f"seq {JOBS} | xargs -P{JOBS} -I@@ {_SELF} {shape.removeprefix('jobs-')} {steps // JOBS}"))
    else:
        print({**_JOBS, **_POOLS, "consume": _consume}[shape](steps))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
