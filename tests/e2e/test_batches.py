"""Under cuts, crashes and kills, a batch leaves files that some undisturbed run could have left."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from tests.soak.batches.long_run import SETTINGS, summary
from tests.soak.batches.plans import BatchPlan, RoundPlan, Step, draw_round
from tests.soak.batches.rounds import Round
from tests.support.clusters import configure, own_cluster, start_daemons
from tests.support.placed_lab import PATIENT, wait_until_placing
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SEED = 3
LEASE_S, RECOVER_AFTER_S = 3, 4.3
PLACED, MOVED = ("placed",), ("moved",)
ROUNDS = {
    "kills during a short cut": RoundPlan(
        (
            BatchPlan("checkpoint", PLACED),
            BatchPlan("rename", PLACED),
            BatchPlan("append", PLACED),
            BatchPlan("table", PLACED),
            BatchPlan("descriptor", ("placed", "placed")),
            BatchPlan("pool", MOVED),
        ),
        (
            Step(0.1, "cut"),
            *(Step(0.8, "KILL", batch) for batch in range(3)),
            Step(0.8, "TERM", 3),
            Step(2.1, "return"),
        ),
    ),
    "a long cut": RoundPlan(
        (
            BatchPlan("table", PLACED),
            BatchPlan("list", ("placed", "late")),
            BatchPlan("private", MOVED),
            BatchPlan("append", ("placed", "home")),
            BatchPlan("rename", PLACED),
        ),
        (Step(0.4, "wc", 0), Step(0.4, "join", 1), Step(0.4, "tail", 3), Step(0.5, "cut"), Step(5.0, "return")),
    ),
    "a crash": RoundPlan(
        (
            BatchPlan("descriptor", ("placed", "home")),
            BatchPlan("folder", PLACED),
            BatchPlan("pipe", PLACED),
            BatchPlan("list", MOVED),
            BatchPlan("private", PLACED),
            BatchPlan("pool", MOVED),
        ),
        (Step(0.4, "cp", 0), Step(0.5, "crash"), Step(1.0, "return")),
    ),
    "drawn from a seed": draw_round(random.Random(SEED), 3, cut_max_s=5.0),
}
FATES = dict(zip(ROUNDS, ("killed by a signal", "recovered", "recovered", "killed by a signal"), strict=True))
"""What must become of at least one job on the host, or the round has not tested what it should."""


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-batches", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            configure(
                node, f"{SETTINGS}{PATIENT}[migration]\nlease_s = {LEASE_S}\nrecover_after_s = {RECOVER_AFTER_S}\n"
            )
        start_daemons(*cluster.nodes.values())
        yield cluster


@pytest.mark.parametrize("name", [name if name == "a crash" else slow(name) for name in ROUNDS])
def test_the_files_are_those_of_an_undisturbed_run(lab: Cluster, name: str) -> None:
    """With so short a lease, a busy machine can bring the jobs home before the fault.  The round is then repeated."""
    home, host = lab.nodes.values()
    for _ in range(3):
        wait_until_placing(home)
        played = Round(home, host, ROUNDS[name], RECOVER_AFTER_S)
        wrong = played.play()
        print(summary(played.tally))
        assert not wrong, "\n".join(wrong)
        if played.tally.fates[FATES[name]]:
            return
    pytest.fail(f"no job was {FATES[name]}")
