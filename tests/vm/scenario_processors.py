"""Unequal processors: no move by hand, by the balancer or by a drain ends in SIGILL, in either direction."""

import pytest

from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S, wait_for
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


SAME_RESULT = f"python3 {PROGRAMS}/same_result.py"
LIBRARIES = {
    "openssl": f"{SAME_RESULT} openssl",
    "numpy": f"{SAME_RESULT} numpy",
    "ffmpeg": "ffmpeg -nostdin -v error -re -f lavfi -i smptebars=160x120:r=2 -vf scale=96:72,boxblur=2"
    " -flush_packets 1 -f framecrc -",
    "java": "java -Xmx32m -XX:+UseSerialGC -cp classes SameResult",
}


def results(job: Job) -> set[str]:
    return {line.split()[-1] for line in job.lines if not line.startswith(("#", "waiting"))}


@on("intel+amd")
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_job_moves_both_ways_between_intel_and_amd_with_equal_results(pair: Pair, library: str) -> None:
    jobs = []

    def travel(home: Machine, host: Machine) -> None:
        if library == "java":
            home.user(f"javac -J-XX:TieredStopAtLevel=1 -d classes {PROGRAMS}/SameResult.java", timeout=3 * PATIENCE_S)
        jobs.append(job := home.start(f"mosrun --no-recovery {LIBRARIES[library]}"))
        wait_for("a result", lambda: results(job))
        job.migrate(host.number)
        job.goes_on()
        job.goes_on()
        if library == "openssl" and home.number == 2:  # it has chosen ADX, which the other processor lacks
            assert job.where() == home.number
            assert "an instruction that node 1 cannot run" in home.user(f"mosctl explain {job.pid}")
        job.migrate("home")
        job.goes_on()

    pair.both_ways(travel)
    assert len(results(jobs[0]) | results(jobs[1])) == 1


@on("intel+amd")
def test_a_job_that_has_chosen_instructions_on_a_richer_host_goes_back_there(pair: Pair) -> None:
    poorer, richer = pair
    job = poorer.start(f"mosrun --no-recovery {LIBRARIES['openssl']} late")
    job.wait_for_line("waiting")
    job.migrate(richer.number)
    job.signal("USR1")
    job.goes_on()
    job.migrate("home")
    wait_for("its return to the host", lambda: job.where() == richer.number)
    job.goes_on()
    assert len(results(job)) == 1
    assert "this node lacks adx" in poorer.run("mosctl doctor", timeout=3 * PATIENCE_S).output
