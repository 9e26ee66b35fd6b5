"""Which veto holds a subtree back, and how an explanation lists them."""

import pytest

from balancer.events import Circumstances, ProcessSample
from balancer.reasons import NotMoved
from balancer.vetoes import NodeMoment, obstacles_of, vetoes_of

FAILED, RECALLED = NotMoved.MOVE_FAILED(when="a moment ago", error="no room"), NotMoved.RECALLED(rest_s=9)
STARTING = Circumstances("", "", False, True, 50, True, True)


def job(cpu_s: float, known: Circumstances, *, locked: bool = False) -> ProcessSample:
    return ProcessSample(7, 1, cpu_s, 0.0, 1e6, cpu_s, program="job", circumstances=known, locked=locked)


def codes(*members: ProcessSample, are_jobs_starting: bool = True, is_at_risk: bool = False) -> list[str]:
    moment = NodeMoment(0.0, lambda sample, _now: sample.cpu_s < 0.1, are_jobs_starting)
    return [why.code for why in vetoes_of(members, moment, is_at_risk=is_at_risk)]


@pytest.mark.parametrize(("cpu_s", "passed"), [(0.05, 0), (0.5, 1), (1.5, 2), (2.0, 4)])
def test_the_vetoes_of_youth_end_one_after_another(cpu_s: float, passed: int) -> None:
    every = ["too-short", "starting-worker", "importing", "placed-instead", "starting-stage"]
    assert codes(job(cpu_s, STARTING)) == every[passed:]


def test_at_the_end_of_a_batch_only_a_placed_guest_still_stays() -> None:
    at_home, guest = Circumstances(is_of_placed_program=True), Circumstances(is_placed_guest=True)
    assert [codes(job(1.0, known), are_jobs_starting=False) for known in (at_home, guest)] == [[], ["placed-instead"]]


def test_a_shortage_of_memory_overrides_youth_but_no_rest() -> None:
    child = job(0.0, Circumstances(recall=RECALLED, renews_shared_memory=True))
    assert codes(job(0.5, STARTING), child, is_at_risk=True) == ["recalled", "new-shared-memory"]


def test_an_explanation_has_the_same_vetoes_and_all_else() -> None:
    sample = job(5.0, Circumstances(FAILED, RECALLED), locked=True)
    assert obstacles_of(sample, "", NodeMoment(0.0)) == [*vetoes_of([sample], NodeMoment(0.0)), NotMoved.LOCKED()]
    assert obstacles_of(sample, "it has a socket", NodeMoment(0.0)) == ["it has a socket", RECALLED, NotMoved.LOCKED()]
