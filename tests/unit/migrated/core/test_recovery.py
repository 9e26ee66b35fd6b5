"""The rules of recovery: validity, the schedule of points, held output, and the wait for a silent host."""

import pytest

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.held_output import HELD_BYTES_MAX, HeldOutput
from migrated.core.recovery.outlook import LossOutlook
from migrated.core.recovery.schedule import PointSchedule
from migrated.core.recovery.terms import RecoveryTerms, chosen_terms
from migrated.core.recovery.validity import PointValidity
from migrated.relay.ends import BULK_WINDOW_BYTES

TERMS = RecoveryTerms()


def test_a_job_is_lost_until_it_has_a_point() -> None:
    validity = PointValidity[str]()
    assert validity.outlook(5.0).why_lost_code == "no-point-yet"
    assert validity.begin("first", 10.0) is None
    assert validity.outlook(24.0).as_sentence(2) == "It would repeat 14 s of work if node 2 were lost."


def test_the_effect_that_voided_the_point_is_the_reason() -> None:
    validity = PointValidity[str]()
    validity.begin("first", 0.0)
    assert validity.void(WhyLost.VOID_SOCKET()) == "first"
    assert validity.void(WhyLost.VOID_OUTPUT()) is None
    assert validity.outlook(1.0).as_sentence(2) == "It would be lost with node 2: it has used a socket."


def test_a_failed_point_leaves_the_last_one_valid() -> None:
    validity = PointValidity[str]()
    validity.begin("first", 0.0)
    validity.explain(WhyLost.POINT_NO_ROOM())
    assert (validity.point, validity.outlook(3.0)) == ("first", LossOutlook.repeating(3.0))


def test_a_shim_without_recovery_reports_that_its_job_would_be_lost() -> None:
    assert (LossOutlook().repeat_s, LossOutlook().why_lost_code) == (None, "recovery-unknown")


@pytest.mark.parametrize("cost_s", [0.02, 0.3, 5.0])
def test_points_take_their_share_of_the_time_at_most(cost_s: float) -> None:
    schedule, now_s, point_s, spent_s = PointSchedule(TERMS, 0.0, cost_s), 0.0, 0.0, 0.0
    while now_s < 1000:
        now_s += 0.05
        if schedule.is_due(now_s, point_s, is_wanted=True):
            now_s = point_s = now_s + cost_s
            spent_s += cost_s
            schedule.note_point(now_s, cost_s)
    assert 0.02 < spent_s / now_s <= 0.03


def test_a_valid_point_is_renewed_after_the_interval() -> None:
    schedule = PointSchedule(TERMS, 0.0, 0.1)
    assert [schedule.is_due(now_s, 0.0, is_wanted=False) for now_s in (599.0, 600.0)] == [False, True]


def test_only_the_first_point_is_put_off_while_the_job_grows() -> None:
    schedule = PointSchedule(TERMS, 0.0, 0.06)
    schedule.expect(0.9)
    assert [schedule.is_allowed(now_s) for now_s in (29.0, 31.0)] == [False, True]
    schedule.note_point(31.0, 0.03)
    schedule.expect(9.0)
    assert schedule.is_allowed(33.0)


def test_a_void_point_is_replaced_once_the_job_is_quiet() -> None:
    schedule = PointSchedule(TERMS, 0.0, 0.1)
    schedule.note_effect(50.0)
    assert [schedule.is_due(now_s, None, is_wanted=False) for now_s in (50.05, 50.2)] == [False, True]


def test_attempts_become_rare_while_they_fail_or_are_voided_at_once() -> None:
    schedule, attempts = PointSchedule(TERMS, 0.0, 0.1), []
    for now_s in range(3000):
        if schedule.is_due(now_s, None, is_wanted=False):
            attempts.append(now_s)
            if len(attempts) % 2:
                schedule.note_failure(now_s, 0.1)
            else:
                schedule.note_point(now_s, 0.1)
                schedule.note_end(now_s, 0.01)
    assert len(attempts) < 15
    assert attempts[-1] - attempts[-2] == TERMS.interval_s


def test_held_output_keeps_its_order_and_never_fills_the_window() -> None:
    held = HeldOutput[str]()
    added = [held.add(name, HELD_BYTES_MAX // 2, 0.0) for name in "abc"]
    assert (added, held.take(1.0), held.take(1.0)) == ([True, True, False], ["a", "b"], [])
    assert HELD_BYTES_MAX < BULK_WINDOW_BYTES


def test_the_last_words_of_a_job_cause_no_point() -> None:
    held = HeldOutput[str]()
    held.add("done", 5, 7.0)
    assert [held.wants_point(now_s) for now_s in (7.01, 7.2)] == [False, True]


@pytest.mark.parametrize(
    ("inputs_s", "lost_s"), [([3.1], 3.0), ([9.0], 0.0), ([1.0, 3.1], 0.0)], ids=["answer", "late", "stream"]
)
def test_input_that_follows_a_release_counts_as_an_answer(inputs_s: list[float], lost_s: float) -> None:
    held = HeldOutput[str]()
    held.add("question", 8, 0.0)
    for now_s in inputs_s[:-1]:
        held.note_input(now_s)
    held.take(3.0)
    assert held.note_input(inputs_s[-1]) == lost_s


def test_a_dialogue_loses_its_share_to_held_output_at_most() -> None:
    schedule = PointSchedule(TERMS, 0.0, 0.1)
    schedule.note_answer(10.0, 3.0)
    assert [schedule.may_hold(now_s) for now_s in (109.0, 111.0)] == [False, True]


def test_no_setting_lets_a_recovery_begin_before_the_body_has_stopped() -> None:
    assert TERMS.patience_s(12.0) == 60.0
    assert RecoveryTerms(after_s=1.0).patience_s(12.0) == 12.0


def test_a_job_opts_out_by_its_environment() -> None:
    assert not chosen_terms(TERMS, [[b"A=1"], [b"A=1", b"OPENMOSIX_NO_RECOVERY=1"]]).is_on
    assert chosen_terms(TERMS, [[b"OPENMOSIX_NO_RECOVERY=0", b"X=OPENMOSIX_NO_RECOVERY=1"]]) == TERMS


def test_a_recovery_is_inexact_only_if_every_process_consents() -> None:
    consent = [b"OPENMOSIX_INEXACT_RECOVERY=1"]
    assert chosen_terms(TERMS, [consent, consent]).may_be_inexact
    assert chosen_terms(TERMS, [consent, [b"A=1"]]) == chosen_terms(TERMS, []) == TERMS
