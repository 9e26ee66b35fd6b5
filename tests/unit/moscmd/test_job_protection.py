"""When the saver saves or checks its job, and what it tells the user."""

import pytest

from moscmd.checkpoints.core.protection import JobProtection
from omprotocol.checkpoint_save import SaveFindings, SaveKind

RUN, CHECK = SaveKind.RUN, SaveKind.CHECK
GOOD = SaveFindings([], [], False, 1 << 30, [])


@pytest.fixture
def state() -> JobProtection:
    """A job with the trait "sh", after its first check."""
    state = JobProtection(3600, "Advice.", 0)
    assert look(state, 10) is CHECK
    state.save_passed(CHECK, GOOD, 10)
    return state


def look(state: JobProtection, now_s: float, *traits: str) -> SaveKind | None:
    state.looked({"sh", *traits}, "")
    return state.attempt_due(now_s)


def test_the_interval_counts_from_the_end_of_a_save_and_not_of_a_check(state: JobProtection) -> None:
    assert (state.pause_s(20), state.pause_s(3597), state.is_save_due(3599)) == (10, 3, False)
    state.save_passed(CHECK, GOOD, 3601)
    assert (state.pause_s(3601), state.is_save_due(3601)) == (0, True)
    state.save_passed(RUN, GOOD, 3700)
    assert (state.is_save_due(7299), state.is_save_due(7300), state.take_warnings()) == (False, True, [])


def test_a_lasting_trait_is_checked_when_it_comes_and_when_it_goes(state: JobProtection) -> None:
    assert [look(state, 20, "brief"), look(state, 30, "socket"), look(state, 40, "socket")] == [None, None, CHECK]
    state.save_failed(CHECK, "A socket.", 40)
    assert [state.take_warnings(), state.take_warnings()] == [["the job is not protected: A socket."], []]
    assert [look(state, 50, "socket"), look(state, 60)] == [None, CHECK]
    state.save_passed(CHECK, GOOD, 60)
    assert (state.take_warnings(), look(state, 100)) == (["the job is protected again."], None)


def test_a_failed_save_is_repeated_after_growing_pauses(state: JobProtection) -> None:
    for failed_s, again_s in (3600, 3630), (3630, 3690), (3690, 3810):
        state.save_failed(RUN, "No space.", failed_s)
        assert (look(state, again_s - 1), look(state, again_s), state.is_save_due(again_s)) == (None, RUN, False)
    assert state.problem == "no new checkpoint. No space."
    state.looked(None, "No daemon.")
    assert state.attempt_due(4000) is None
    state.save_passed(RUN, GOOD, 7200)
    assert (state.problem, look(state, 8000)) == ("", None)


def test_a_notice_is_told_once_and_not_beside_a_problem(state: JobProtection) -> None:
    state.save_passed(CHECK, GOOD._replace(unprotected=["large"], shared=["a pipe"], notices=["Large."]), 20)
    assert state.take_warnings() == ["the job is not protected: large; a pipe. Advice."]
    for expected in ["Notice.", "the job is protected again."], []:
        state.save_passed(CHECK, GOOD._replace(notices=["Notice."]), 30)
        assert state.take_warnings() == expected


def test_a_job_is_not_protected_until_the_daemon_has_listed_it(state: JobProtection) -> None:
    state.listing_failed("Full.")
    assert state.take_warnings() == ["the job is not protected: it will not be saved at a shutdown. Full."]
    assert state.problem == ""
    state.listed()
    assert state.take_warnings() == ["the job is protected again."]
