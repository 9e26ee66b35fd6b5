"""A few rounds of the seeded test of combinations; see tests/soak/combinations."""

from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from tests.soak.combinations.plans import TIMINGS, BatchPlan, RoundPlan, Step, named_round
from tests.soak.combinations.rounds import Round
from tests.soak.combinations.stage import combinations_lab
from tests.soak.combinations.tally import Tally
from tests.support.placed_lab import wait_until_placing
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
TIMING = TIMINGS["short"]
JOBS = (
    "consumers,fork-exec,signal,wide-checkpoint,counter,0.7:restart,1.2:point,1.8:move,4.5:crash,7.8:return",
    slow("make,pipeline,stop-file,wide-checkpoint,1.5:crash,8.6:return"),
    slow("xargs,pipeline,stop-file,placed,asyncio,wide-checkpoint,0.4:point,2.4:move,4.9:crash,7.0:return"),
    "fork-pool,large-file,wide,unused-page,0.7:cut,6.4:return",
    slow("consumers,stop-file,wide,0:slow,0.5:home,1:move,2:point,3:crash,8:return"),
    slow("fork-pool,turns-by-semaphore,wide,8:finish"),
    slow("xargs,turns-by-file,placed,8:finish"),
    slow("consumers,two-outputs,stop-file,0.5:move,1.5:home,2.5:move,4:finish"),
    slow("consumers,announced-input,stop-file,0.5:move,1.5:home,2.5:move,4:finish"),
    slow("consumers,answer-in-files,stop-file,0.5:move,1.5:home,2.5:move,4:finish"),
    slow("consumers,slow-upload,stop-file,0.5:move,1.5:home,2.5:move,4:finish"),
    slow("consumers,growing-file,stop-file,0.5:move,1.5:home,2.5:move,4:finish"),
    slow("fork-pool,announced-input,wide,1:move,4:finish"),
    pytest.param("xargs,direct-calls,stop-file,2:home", marks=[pytest.mark.slow, pytest.mark.needs("gcc")]),
    pytest.param("xargs,announced-store,stop-file,2:home", marks=[pytest.mark.slow, pytest.mark.needs("gcc")]),
    pytest.param("xargs,sanitizer,stop-file,2:home,2.1:interrupt", marks=[pytest.mark.slow, pytest.mark.needs("gcc")]),
)
FINDERS = (
    "xargs,lockf,placed,5:busy,20:finish",
    "consumers,stop-file,wide,0:point,2:cut,2:finish,8:return",
    "fork-pool,fork-exec,asyncio,wide,4:finish",
    "consumers,temporary,gzip-child,stop-file,moved,asyncio,wide-checkpoint,unused-page,3:finish",
    "make,turns-by-flock,stop-file,0.5:home,1:home,2:move,5:finish",
)
"""Jobs that have found a fault."""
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
}
FATES = dict(zip(ROUNDS, ("killed by a signal", "recovered", "recovered"), strict=True))
"""What must become of at least one job on the host, or the round has not tested what it should."""


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with combinations_lab(f"{run_label}-combos", 1, TIMING) as cluster:
        yield cluster


def play(lab: Cluster, plan: RoundPlan) -> Tally:
    """Assert that the round is right."""
    home, host = lab.nodes.values()
    wait_until_placing(home)
    played = Round(home, host, plan, TIMING)
    wrong = played.play()
    print(plan, played.tally, sep="\n")
    assert not wrong, "\n".join([*wrong, f"see {played.kept_in}"])
    return played.tally


@pytest.mark.parametrize("name", [*JOBS, *map(slow, FINDERS)])
def test_a_job_does_each_item_once(lab: Cluster, name: str) -> None:
    assert play(lab, named_round(name)).verdicts == {"right": 1}


@pytest.mark.parametrize("name", [name if name == "a crash" else slow(name) for name in ROUNDS])
def test_batches_leave_the_files_of_an_undisturbed_run(lab: Cluster, name: str) -> None:
    """With so short a lease, a busy machine can bring the jobs home before the fault.  The round is then repeated."""
    assert any(play(lab, ROUNDS[name]).fates[FATES[name]] for _ in range(3)), f"no job was {FATES[name]}"
