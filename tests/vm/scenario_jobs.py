"""The main job: a user's process goes away and comes home, ends away, and is spread by the balancer."""

import shlex

import pytest

from tests.vm.machine import WORKER
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for

WAITS_AND_EXECS = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print("waiting", flush=True)
signal.sigwait({signal.SIGUSR1})
os.execv(sys.executable, [sys.executable, "-c", sys.argv[1]])
"""
USES_EVERY_DESCRIPTOR = """
import os, resource, time
def seccomp_mode():
    with open("/proc/self/status") as status:
        return status.read().partition("Seccomp:")[2].split()[0]
before = seccomp_mode()
while os.dup(1) < 63:
    pass
os.getpriority(os.PRIO_USER, 0)  # a recall
os.close(63)
print("result", before, seccomp_mode(), resource.getrlimit(resource.RLIMIT_NOFILE), time.time() > 0, flush=True)
"""


@on("12+12", "12+13")
def test_a_job_goes_away_comes_home_and_ends_away(pair: Pair) -> None:
    one, two = pair
    job = one.start(f"{WORKER} threads")
    job.goes_on()
    for destination, node in ((two.number, two), ("home", one), (two.number, two)):
        job.migrate(destination)
        job.goes_on()
        assert job.where() == node.number
    job.signal("USR1")
    assert job.wait() == 7
    job.assert_no_line_lost()


@on("12+12")
def test_a_program_started_away_comes_home_with_every_descriptor_in_use(pair: Pair) -> None:
    """The shim must raise the hard limit meanwhile, which root in a container may not."""
    one, two = pair
    job = one.start(shlex.join(["prlimit", "--nofile=64", "python3", "-c", WAITS_AND_EXECS, USES_EVERY_DESCRIPTOR]))
    job.wait_for_line("waiting")
    job.migrate(two.number)
    job.signal("USR1")
    assert job.wait_for_line("result") == "result 2 0 (64, 64) True"
    assert job.wait() == 0


@on("12+12", "12+13")
@pytest.mark.last
def test_the_balancer_spreads_busy_jobs(pair: Pair) -> None:
    one, two = pair
    one.configure(balancing={"automatic": True})
    jobs = [one.start(f"{WORKER} busy") for _ in range(2)]
    wait_for("a job on the idle node", lambda: any(job.where() == two.number for job in jobs), pause=5)
    for job in jobs:
        job.goes_on()
    one.user(f"kill -USR1 {' '.join(str(job.pid) for job in jobs)}")
    for job in jobs:
        assert job.wait() == 7
        job.assert_no_line_lost()
