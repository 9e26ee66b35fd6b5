"""Unequal processors: no move by hand, by the balancer or by a drain ends in SIGILL, in either direction."""

import pytest

from tests.vm.machine import WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for
from tests.vm.waiver import WITHOUT_FEATURES, waive_features

MISSING = {"haswell+ivybridge": (2, "avx2"), "westmere+haswell": (1, "xsave")}
"""By pair: the poorer node, and one feature that it lacks."""


@on(*MISSING)
def test_a_move_by_hand_is_refused_with_the_missing_feature(pair: Pair) -> None:
    poorer, feature = MISSING[pair.name]

    def refuse(home: Machine, host: Machine) -> None:
        job = home.start(f"{WORKER} idle")
        job.goes_on()
        refused = job.try_to_migrate(host.number)
        assert refused.status == 255
        for said in (refused.output, home.user(f"mosctl explain {job.pid}")):
            assert f"the processor of node {poorer} lacks" in said
            assert feature in said
        job.signal("USR1")
        assert job.wait() == 7

    pair.both_ways(refuse)


@on("haswell+ivybridge")
@pytest.mark.last
def test_the_balancer_and_a_drain_leave_busy_jobs_at_home(pair: Pair) -> None:
    rich, _ = pair
    rich.configure(balancing={"automatic": True})
    jobs = [rich.start(f"{WORKER} busy") for _ in range(3)]
    wait_for("a decision", lambda: "lacks fma" in rich.root("mosctl decisions --json"), pause=5)
    rich.root("mosctl drain")
    for job in jobs:
        job.goes_on()
        assert job.where() == rich.number
    rich.root("mosctl undrain")
    assert "balancer.move" not in rich.root("journalctl -b -u omdiscd")
    for job in jobs:
        job.signal("USR1")
    assert [job.wait() for job in jobs] == [7, 7, 7]


@on("haswell+ivybridge")
@pytest.mark.last
def test_with_a_waiver_a_job_that_avoids_the_features_goes_away_and_comes_home(pair: Pair) -> None:
    waive_features(pair)
    for home, host in (list(pair), reversed(list(pair))):
        job = home.start(f"{WITHOUT_FEATURES} {WORKER} idle")
        job.goes_on()
        job.migrate(host.number)
        job.goes_on()
        host.root("mosctl expel; mosctl noblock")
        job.goes_on()
        assert job.where() == home.number
        job.signal("USR1")
        assert job.wait() == 7
