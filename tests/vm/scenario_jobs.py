"""The main job: a user's process goes away and comes home, ends away, and is spread by the balancer."""

import pytest

from tests.vm.job import Job
from tests.vm.machine import PROGRAMS
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for

WORKER = f"python3 {PROGRAMS}/worker.py"


def assert_no_line_lost(job: Job) -> None:
    lines = list(job.lines)
    assert lines == [str(number) for number in range(1, len(lines) + 1)]


@on("12+12", "12+13")
def test_a_job_goes_away_and_comes_home(pair: Pair) -> None:
    for home, host in (list(pair), reversed(list(pair))):
        job = home.start(f"{WORKER} threads")
        job.goes_on()
        job.migrate(host.number)
        job.goes_on()
        assert job.where() == host.number
        job.migrate("home")
        job.goes_on()
        assert job.where() == home.number
        job.signal("TERM")
        assert job.wait() == 128 + 15
        assert_no_line_lost(job)


@on("12+12", "12+13")
def test_a_job_that_ends_away_gives_its_shell_its_status(pair: Pair) -> None:
    one, two = pair
    job = one.start(f"{WORKER} idle")
    job.goes_on()
    job.migrate(two.number)
    job.signal("USR1")
    assert job.wait() == 7
    assert_no_line_lost(job)


@on("12+12", "12+13")
@pytest.mark.last
def test_the_balancer_spreads_busy_jobs(pair: Pair) -> None:
    one, two = pair
    pair.each(lambda machine: machine.configure(balancing={"automatic": True}))
    jobs = [one.start(f"{WORKER} busy") for _ in range(3)]
    wait_for("a job on the idle node", lambda: any(job.where() == two.number for job in jobs), pause=5)
    for job in jobs:
        job.goes_on()
    for job in jobs:
        job.signal("USR1")
    assert [job.wait() for job in jobs] == [7, 7, 7]
    for job in jobs:
        assert_no_line_lost(job)
