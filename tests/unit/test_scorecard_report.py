"""The table of the scorecard, its main causes, and the file from which it resumes."""

from pathlib import Path

import pytest

from bench.scorecard.report import ALONE, LIMIT, OURS, Score, Scorecard, ScoredRun, main_cause, plot, resume, table
from omprotocol.reason import HOME_HAD_ROOM


def score(name: str, ours: ScoredRun) -> Score:
    alone = [ScoredRun(seconds, "same") for seconds in (9.0, 10.0, 30.0)]
    return Score(name, {ALONE: alone, OURS: [ours], LIMIT: [ScoredRun(5.0, "same")]})


SCORES = [
    score("fast", ScoredRun(6.25, "same", share_away=0.4)),
    score("slow", ScoredRun(12.5, "same", cause="stayed: why")),
    score("wrong", ScoredRun(5.0, "other")),
    score("failed", ScoredRun(0.0, "")),
]


def test_only_equal_results_get_a_speed_up() -> None:
    assert table(SCORES).splitlines()[2:] == [
        "| fast | equal | 40 % | 10.0 s | 1.60 | 2.00 |  |",
        "| slow | equal | 0 % | 10.0 s | 0.80 | 2.00 | stayed: why |",
        "| wrong | DIFFERENT | 0 % |  |  |  |  |",
        "| failed | FAILED | 0 % |  |  |  |  |",
        "",
        "Entries: 4; equal results: 2; at least 35 % away: 1; at least 0.8 of the limit: 1; below 0.95: 1.",
    ]
    assert [name for name in ("fast", "wrong") if name in plot(SCORES)] == ["fast"]


def test_the_chart_is_sorted_and_says_what_ran() -> None:
    chart = plot([*SCORES, score("duckdb", ScoredRun(8.0, "same"))])
    assert chart.index(">fast<") < chart.index(">pool of DuckDB queries<") < chart.index(">slow<")
    assert ">1.25<" in chart
    assert ">2.00<" not in chart  # the limit is only a tick


def program(cpu_s, *causes, estimated_s=0.0):
    listed = [
        {"what": "stayed", "why": why, "code": why, "runs": runs, "home_cpu_s": home_s} for why, runs, home_s in causes
    ]
    return {"cpu_s": {"0": cpu_s}, "estimated_s": {"0": estimated_s}, "causes": listed}


def test_the_main_cause_has_the_most_cpu_time_and_not_the_most_runs() -> None:
    assert main_cause([program(30, ("a device", 50, 5), ("a lock", 1, 25))]) == "stayed: a lock"


def test_the_time_of_a_cause_is_added_up_over_the_programs() -> None:
    programs = [program(10, ("a device", 1, 6), ("a lock", 1, 4)), program(4, ("a lock", 1, 4))]
    assert main_cause(programs) == "stayed: a lock"


def test_runs_that_were_too_short_to_measure_count_with_their_estimate() -> None:
    programs = [program(20, ("too short", 200, 0), estimated_s=20), program(4, ("a lock", 1, 4))]
    assert main_cause(programs) == "stayed: too short"


def test_neither_a_free_processor_nor_an_idle_parent_is_a_main_cause() -> None:
    assert main_cause([program(40, (HOME_HAD_ROOM, 2, 20), ("its children", 1, 1))]) == ""


def test_it_resumes_only_under_the_same_conditions(tmp_path: Path) -> None:
    (card := Scorecard("30 s", {one.name: one for one in SCORES})).save(path := tmp_path / "results.json")
    assert resume(path, "30 s") == card
    with pytest.raises(ValueError, match="was begun with 30 s"):
        resume(path, "10 s")
    path.write_text("[]")
    with pytest.raises(ValueError, match="is not a scorecard"):
        resume(path, "30 s")
