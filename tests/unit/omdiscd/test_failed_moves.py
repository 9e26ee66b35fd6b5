"""When the balancer tries again after a failed move."""

import pytest

from migrated.core.reasons.staying import Why
from omdiscd.balancing.failed_moves import LONGEST_PAUSE_S, FailedMoves

PAUSE_S, A_YEAR_S = 30.0, 3e7


def failed(code: str, times: int, reason: str = "no", *, is_guest: bool = False) -> FailedMoves:
    moves = FailedMoves(PAUSE_S)
    for _ in range(times):
        moves.note(7, "program", reason, code, 0.0, is_guest=is_guest)
        moves.forget_changed(lambda _: "program")
    return moves


@pytest.mark.parametrize(("code", "times"), [("criu-failed", 1), ("guest-failed", 2), ("timeout", 2)])
def test_a_lasting_failure_is_not_tried_again_until_another_program_runs(code: str, times: int) -> None:
    moves = failed(code, times)
    moves.forget_changed(lambda _: "program")
    assert moves.veto(7, A_YEAR_S) == "a move of it failed and is not tried again: no"
    moves.forget_changed(lambda _: "another")
    assert moves.veto(7, 1.0) == ""


@pytest.mark.parametrize(
    ("code", "times", "reason"),
    [("full", 9, "no"), ("guest-failed", 1, "no"), ("criu-failed", 9, Why.CRIU_TRANSIENT(line="Dangling connection"))],
)
def test_other_failures_cost_a_pause(code: str, times: int, reason: str) -> None:
    moves = failed(code, times, reason)
    assert moves.veto(7, PAUSE_S - 1) == f"a move of it failed a moment ago: {reason}"
    assert moves.veto(7, PAUSE_S) == ""


def test_a_guest_is_tried_ever_more_rarely() -> None:
    assert failed("guest-failed", 2, is_guest=True).veto(7, 2 * PAUSE_S)
    assert failed("guest-failed", 2000, is_guest=True).veto(7, LONGEST_PAUSE_S) == ""


def test_a_failure_is_remembered_after_its_pause_until_a_move_succeeds() -> None:
    moves = failed("full", 1)
    assert (moves.earlier(7, PAUSE_S - 1), moves.earlier(7, A_YEAR_S)) == ("", "a move of it failed earlier: no")
    moves.has_moved(7)
    assert moves.earlier(7, A_YEAR_S) == ""
