"""The test of combinations notices each way in which a job can go wrong, and its plans can be repeated."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.soak.combinations.jobs.bystander import Bystander
from tests.soak.combinations.jobs.combination import CHOICES
from tests.soak.combinations.jobs.oracle import Outcome, differences
from tests.soak.combinations.plans import CUT_MIN_S, JOB_ACTIONS, TIMINGS, draw_round, named_round

ITEMS = ["home-0", "7-0", "7-1"]
RIGHT = Outcome(0, ITEMS, ITEMS[::-1], ITEMS[1:], ["mosrun: warning: the program runs at home"])
TOLD = Outcome(137, ITEMS[:1], ITEMS[:2], [], ["Killed"], lost=frozenset({7}), crashed=frozenset({7, 8}))
KILLED = TOLD._replace(lost=frozenset(), crashed=frozenset(), is_signalled=True)
PLANS = [draw_round(seed, TIMINGS["real"]) for seed in range(300)]


def test_a_job_is_right_if_it_is_complete_or_its_loss_was_reported() -> None:
    assert differences(RIGHT) == differences(TOLD) == differences(KILLED) == []


@pytest.mark.parametrize(
    ("outcome", "said"),
    [
        (RIGHT._replace(found=ITEMS[:2]), "1 of 3 items are missing: 7-1"),
        (RIGHT._replace(found=[*ITEMS, "7-0"]), "1 items are repeated: 7-0"),
        (RIGHT._replace(found=[*ITEMS, "7-2"]), "1 items were never reported as done: 7-2"),
        (RIGHT._replace(copied=[]), "2 copies are missing or too many: 7-0 7-1"),
        (RIGHT._replace(status=137, crashed=frozenset({7})), "nothing explains its status 137"),
        (RIGHT._replace(messages=["ValueError"]), "it has said: ValueError"),
        (TOLD._replace(crashed=frozenset({8})), "1 workers were lost without a crash: 7"),
        (TOLD._replace(found=[]), "1 of 1 items are missing: home-0"),
        (TOLD._replace(found=[*ITEMS, "7-0"]), "1 items are repeated: 7-0"),
        (TOLD._replace(found=[*ITEMS, "-0"]), "1 rows are damaged: '-0'"),
        (KILLED._replace(found=[]), "1 of 1 items are missing: home-0"),
        (KILLED._replace(lost=frozenset({7})), "1 workers were lost without a crash: 7"),
        (TOLD._replace(copied=["7-0", "7-0"]), "1 copies are repeated: 7-0"),
        (TOLD._replace(status=0, messages=[]), "1 items were never reported as done: 7-0"),
    ],
)
def test_each_difference_is_named(outcome: Outcome, said: str) -> None:
    assert differences(outcome) == [said]


@pytest.mark.parametrize(
    ("name", "change"),
    [("table-0", Path.touch), ("hard-link", Path.unlink), ("report", lambda one: one.write_text(""))],
)
def test_the_bystander_remembers_a_change(tmp_path: Path, name: str, change: Callable[[Path], object]) -> None:
    bystander = Bystander((os.getuid(), os.getgid()), tmp_path / "own")
    bystander.work()
    assert not bystander.differences()
    change(tmp_path / "own" / name)
    bystander.work()
    assert f"the bystander's own/{name} has changed" in bystander.differences()


def test_a_seed_gives_one_plan_with_outages_of_all_lengths() -> None:
    assert PLANS[7] == draw_round(7, TIMINGS["real"])
    times_s = [step.at_s for plan in PLANS for step in plan.steps if step.action in ("cut", "crash", "return")]
    lengths_s = [end - begin for begin, end in zip(times_s[::2], times_s[1::2], strict=True)]
    assert CUT_MIN_S <= min(lengths_s) < 3
    assert 85 < max(lengths_s) <= 90


def test_each_word_has_one_meaning_and_is_drawn() -> None:
    words = [word for some in (*CHOICES.values(), JOB_ACTIONS) for word in some]
    assert len(words) == len(set(words))
    assert [word for word in words if not any(plan.has_job_with([word]) for plan in PLANS)] == []


def test_a_printed_name_gives_the_same_job_and_steps() -> None:
    for plan in PLANS:
        again = named_round(plan.title(0).split()[-1])
        assert again.works == plan.works[:1]
        assert [step[:2] for step in again.steps] == [(round(one.at_s, 1), one.action) for one in plan.steps_of(0)]


@pytest.mark.parametrize("name", ["executor,lokf", "executor,lockf,flock", "executor,placed", "executor,1:KILL"])
def test_a_wrong_name_is_refused(name: str) -> None:
    with pytest.raises(ValueError):
        named_round(name)
