"""The queue of a real pool is read from outside."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from omdiscd.balancing.sampling.pool_queues import PoolQueues
from omdiscd.balancing.sampling.reader_thread import ReaderThread
from omdiscd.balancing.sampling.sampler import Sampler
from omlab.node import wait_for

pytestmark = pytest.mark.root

_POOL = r"""
import multiprocessing, os, sys
table, turns = b"x" * 100_000_000, os.dup(0)
def task(_):
    os.write(1, b"%d\n" % os.getpid())
    return len(os.read(turns, 1))
with multiprocessing.get_context("fork").Pool(1) as pool:
    results = pool.map_async(task, range(21), 1)
    def mark():  # it is asked for tasks once the others are written
        os.mkdir(sys.argv[1])
        yield from ()
    pool._taskqueue.put((mark(), None))
    sys.exit(sum(results.get()) != 21)
"""


def test_the_waiting_tasks_are_counted_and_left_in_the_queue(tmp_path: Path) -> None:
    queues, written = PoolQueues(ReaderThread()), tmp_path / "written"
    argv = [sys.executable, "-Bc", _POOL, str(written)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pool:
        assert pool.stdin is not None
        assert pool.stdout is not None
        pid = int(pool.stdout.readline())
        wait_for(written.exists, "the last task in the queue")
        worker = Sampler().look_at(pid, 0.0)
        assert worker is not None
        assert queues.look({pool.pid: [worker]}, 0.0) == {}
        for _ in range(4):
            os.write(pool.stdin.fileno(), b"x")
            pool.stdout.readline()
        worker.cpu_s += 2.0
        queued = queues.look({pool.pid: [worker]}, 1.0)[pool.pid]
        pool.communicate(b"x" * 17)
    assert (queued.left_s, queued.are_all, pool.returncode) == (pytest.approx(8.0), True, 0)
