"""Each cause that mostime shows comes with what would help, or says that nothing would."""

import pytest

from balancer.reasons import DOCTOR, NotMoved, RanSlower, StartsHere, Unfit
from balancer.starts.lifetimes import Executable, Lifetimes, PlacedRun
from migrated.core.reasons.placing import HOST_LOST, NotPlaced
from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.core.refusals import listed
from omdiscd.balancing.failed_moves import FailedMoves
from omdiscd.following.advice import MOVED_LATER, UNEXPLAINED, with_advice
from omdiscd.migration.recalls import SENT_HOME, RecallOrder, Recalls
from omprotocol.no_remedy import NO_REMEDY
from omprotocol.reason import HOME_HAD_ROOM, Reason

OF_THE_BALANCER = [*NotMoved, *RanSlower, *StartsHere, *Unfit]


def test_every_reason_of_the_balancer_has_advice_and_a_code_of_its_own() -> None:
    assert [why for why in OF_THE_BALANCER if not why.advice] == []
    codes = [why.code for why in (*OF_THE_BALANCER, *NotPlaced, *Why)]
    assert [why for why in OF_THE_BALANCER if codes.count(why.code) > 1 or why.code in set(Cause)] == []


def test_mostime_knows_all_advice_that_asks_nothing() -> None:
    told = {why.advice for why in (*OF_THE_BALANCER, *NotPlaced, *Why)}
    told |= {with_advice(Reason("some words", code)).advice for code in Cause}
    assert {advice for advice in told if advice.startswith("Nothing")} == NO_REMEDY


def test_every_recall_and_refusal_has_advice_whatever_its_words() -> None:
    for code in (*Cause, *SENT_HOME, *(why.code for why in NotPlaced), HOST_LOST.code):
        assert with_advice(Reason("some words", code)).advice not in ("", UNEXPLAINED), code
    assert with_advice(str(NotMoved.LOCKED())).advice == UNEXPLAINED


@pytest.mark.parametrize(
    ("order", "advice"),
    [
        (RecallOrder("words", 7, Cause.SYSTEM_CALL, "lock a file (/tmp/{a}.db)"), "Let each run write a file"),
        (RecallOrder("words", 7, Cause.SYSTEM_CALL, "inspect processes with ps"), "Turn that off"),
        (RecallOrder("words", 7, Cause.MAPPING, "/a"), "Give each run its own copy"),
        (RecallOrder("words", 7, Cause.SYSTEM_CALL, "use a kernel keyring"), MOVED_LATER),
        (RecallOrder("words", 7, Cause.SYSTEM_CALL, "enable a shadow stack"), "To do without that protection"),
        (RecallOrder(RanSlower.SLOWER_BY_LOCKS(node=2), 7), "Let it compute more"),
    ],
)
def test_a_rest_has_the_advice_of_the_recall_that_began_it(order: RecallOrder, advice: str) -> None:
    recalls, program = Recalls(), Executable("/usr/bin/job")
    recalls.note(7, 1, order, 0.0, "job")
    assert with_advice(recalls.rest(8, 1, 1.0, "job")).advice.startswith(advice)
    rest = Lifetimes([program]).note(PlacedRun(1000, program, "recalled", "words", cause=order.reason.to_wire()), 0.0)
    assert rest is not None
    assert with_advice(rest.why).advice.startswith(advice)


def test_only_room_at_home_has_its_code() -> None:
    reasons = StartsHere.HOME_HAD_ROOM(), NotMoved.OWN_PROCESSOR(), NotMoved.LOCKED()
    assert [with_advice(why).code == HOME_HAD_ROOM for why in reasons] == [True, True, False]


@pytest.mark.parametrize("name", ["use /proc", "use /proc/18309/stat"])
def test_a_look_at_processes_is_told_without_their_pids(name: str) -> None:
    why = with_advice(RecallOrder(f"it was about to {name}", 7, Cause.SYSTEM_CALL, name).reason)
    assert (why, "kill -0" in why.advice) == ("it was about to inspect processes", True)


def test_the_advice_against_shared_memory_spreads_the_work_whether_a_run_stayed_or_came_home():
    recalled = with_advice(RecallOrder("words", 7, Cause.SHARED_MEMORY).reason)
    assert with_advice(Why.SHARED_MEMORY()).advice == recalled.advice
    assert "return results through the pool" in recalled.advice


def test_a_rank_that_shares_memory_is_told_only_of_mosrun():
    assert with_advice(listed([Why.SHARED_MEMORY(), Why.MPI_RANK()])).advice == Why.MPI_RANK.advice


@pytest.mark.parametrize(("error", "advice"), [(Why.SECCOMP(), Why.SECCOMP.advice), ("words", DOCTOR)])
def test_a_failed_move_has_the_advice_of_its_cause(error, advice):
    failed = FailedMoves(10.0)
    failed.note(7, "job", error, "unmovable", 0.0, is_guest=False)
    assert with_advice(failed.veto(7, 1.0)).advice == advice


def test_a_placed_job_that_maps_a_file_is_not_told_of_other_users_or_of_a_copy():
    why = with_advice(RecallOrder("words", 7, Cause.MAPPING, "/a", was_placed=True).reason)
    assert (why, why.advice) == ("it was about to map /a shared", MOVED_LATER)


@pytest.mark.parametrize("why", [NotPlaced.START_THREADS(), NotPlaced.START_INTERPRETER()])
def test_a_program_that_only_cannot_be_placed_is_told_that_it_can_move(why):
    assert "may be moved instead" in with_advice(why).advice
