"""Jobs in one foreground process group, like those of `make -j`, move individually."""

import os
import signal

import pytest

from omlab.cluster import Cluster
from omlab.process import PIPE, TERMINAL
from tests.e2e.conftest import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
POLLS_KEYBOARD = """
import os, select, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print(worker := os.fork() or signal.pause(), flush=True)
signal.sigwait([signal.SIGUSR1])
time.sleep(0.5)  # a relay would take the line meanwhile
print(input() if select.select([0], [], [], 10)[0] else "nothing", flush=True)
os.kill(worker, signal.SIGKILL)
"""
RUNS_TWO_JOBS = """
import subprocess, sys
jobs = [subprocess.Popen(["sleep", "600"], stdin=open(sys.argv[1], "r+b", 0), stdout=0) for _ in range(2)]
print(*(job.pid for job in jobs), flush=True)
for job in jobs:
    print(job.wait() and "ended", flush=True)
print(input(), input(), flush=True)
"""


def test_one_that_is_away_does_not_keep_the_others_at_home(cluster: Cluster) -> None:
    home = cluster.nodes[1]
    script = "for node in 2 3 2; do sleep 600 & migrate $! $node || status=1; done; kill $(jobs -p); wait; exit $status"
    errors = "/tmp/errors-of-one-terminal"
    with home.popen(["bash", "-c", script], user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=errors) as shell:
        assert shell.wait(120) == 0, home.path_of(errors).read_text()


def test_a_forked_worker_leaves_what_is_typed_to_its_parent(cluster: Cluster) -> None:
    home = cluster.nodes[1]
    with home.popen([PYTHON, "-c", POLLS_KEYBOARD], user="om", stdin=TERMINAL, stdout=PIPE) as parent:
        home.run(["migrate", parent.stdout.readline().strip().decode(), "2"])
        os.write(parent.terminal, b"request\n")
        parent.send_signal(signal.SIGUSR1)
        assert parent.stdout.readline() == b"request\n"


@pytest.mark.parametrize("input_of_jobs", ["/dev/null", "/dev/stdin"])
def test_what_is_typed_ahead_during_parallel_jobs_is_read_in_order(cluster, input_of_jobs):
    """No job reads.  The first to leave also ends first, so it would put its line back behind the other's."""
    home = cluster.nodes[1]
    with home.popen([PYTHON, "-c", RUNS_TWO_JOBS, input_of_jobs], user="om", stdin=TERMINAL, stdout=PIPE) as parent:
        jobs = parent.stdout.readline().decode().split()
        for pid, line in zip(jobs, (b"first\n", b"second\n"), strict=True):
            home.run(["migrate", pid, "2"])
            os.write(parent.terminal, line)
            home.run(["sleep", "0.3"])  # a relay would take the line meanwhile
            home.run(["kill", "-STOP", pid])  # so that the next line is not for this job
        for pid in jobs:
            home.run(["sh", "-c", f"kill -CONT {pid}; kill {pid}"])
            assert parent.stdout.readline() == b"ended\n"
        assert parent.stdout.readline() == b"first second\n"
