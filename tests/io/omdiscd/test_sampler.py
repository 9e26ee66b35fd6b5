"""The sampler and processes whose main thread only waits, as that of rustc or Java does."""

import subprocess
import sys

import pytest

from migrated.probe.status import state_of
from omdiscd.balancing.sampling.sampler import Sampler
from omlab.node import wait_for

JOB = """
import ctypes, threading
libc, lock = ctypes.CDLL(None), ctypes.byref(ctypes.c_int())
libc.pthread_spin_init(lock, 0)
libc.pthread_spin_lock(lock)
(worker := threading.Thread(target=libc.{call}, args=[lock])).start()
print(worker.native_id, flush=True)
worker.join()
"""


@pytest.mark.parametrize(("call", "state"), [("pthread_spin_lock", "R"), ("pause", "S")])
def test_the_first_scan_finds_a_process_busy_if_any_of_its_threads_is(call, state):
    with subprocess.Popen([sys.executable, "-c", JOB.format(call=call)], stdout=subprocess.PIPE) as job:
        try:
            worker = int(job.stdout.readline())
            wait_for(lambda: (state_of(job.pid), state_of(worker)) == ("S", state), "the threads' final states")
            assert (job.pid in [seen.pid for seen in Sampler().sweep(0.0)]) == (state == "R")
        finally:
            job.kill()
