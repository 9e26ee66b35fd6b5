"""The main job: a user's process goes away and comes home, ends away, and is spread by the balancer."""

import pytest

from tests.vm.machine import WORKER
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for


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
