"""The tasks of a real pool's worker are counted from outside."""

import subprocess
import sys

import pytest

from omdiscd.balancing.sampling.pool_tasks import PoolTasks
from omdiscd.balancing.sampling.sampler import Sampler

_POOL = r"""
import multiprocessing, sys
OTHER_IO = "import os; r, w = os.pipe(); [(os.write(w, b'xy'), os.read(r, 1), os.read(r, 1)) for _ in range(5000)]"
with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool:
    pool.apply(exec, (OTHER_IO, {}))
    pool.map(abs, range(200), 1)
    pool.apply_async(exec, ("import os; print(os.getpid(), flush=True)\nwhile True: pass",))
    sys.stdin.read()
"""
_THREE = r"""
import multiprocessing, os, sys
fork = multiprocessing.get_context("fork")
everyone = fork.Barrier(3)
def meet(is_last):
    everyone.wait()
    if is_last:
        os.write(1, b"%d\n" % os.getpid())
        while True: pass
with fork.Pool(3) as pool:
    pool.map(meet, [False] * int(sys.argv[1]), 1)
    pool.map_async(meet, [True] * 3, 1)
    sys.stdin.read()
"""


@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_the_other_reads_and_writes_of_a_worker_are_not_tasks(method: str) -> None:
    argv = [sys.executable, "-B", "-c", _POOL, method]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pool:
        assert pool.stdout is not None
        worker = Sampler().look_at(int(pool.stdout.readline()), 0.0)
        assert worker is not None
        recent = PoolTasks().recent(worker)
    assert recent is not None
    assert 200 <= recent.tasks < 250


@pytest.mark.parametrize(("earlier_tasks", "size"), [(0, None), (3, 3)])
def test_a_pool_has_a_size_once_its_workers_take_further_tasks(earlier_tasks: int, size: int | None) -> None:
    argv, tasks = [sys.executable, "-B", "-c", _THREE, str(earlier_tasks)], PoolTasks()
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pool:
        assert pool.stdout is not None
        pids = [int(pool.stdout.readline()) for _ in range(3)]
        for pid in pids:
            worker = Sampler().look_at(pid, 0.0)
            assert worker is not None
            tasks.recent(worker)
    assert list(map(tasks.pool_sizes().get, pids)) == [size] * 3
