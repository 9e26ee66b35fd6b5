"""The suites way notices a different result, and counts no test as equal that shows nothing."""

import pytest

from tests.corpus.suites.catalogue import SUITES, Suite
from tests.corpus.suites.mover import AWAY, TO_AND_FRO, Absence
from tests.corpus.suites.parts import results_in
from tests.corpus.suites.verdicts import DIFFERENT, EXCUSED, TIMED, UNSTEADY, WayResult, compare

SUITE = Suite("suite", "", (), timed=("p: quick",), excused={"p: machine": "it asks for the processors"})


def test_there_are_twenty_packages_and_no_part_hides_another() -> None:
    assert len({suite.name for suite in SUITES}) == len(SUITES) >= 20
    assert all(len({part.name for part in suite.parts}) == len(suite.parts) for suite in SUITES)


def test_results_are_read_by_number_or_name() -> None:
    lines = ["1..4", "ok 1 - pid 77", "not ok 2", "ok 3 # skip no tty", "okay", "    ok 1", "ok - A::b # SKIP", "ok 2"]
    assert results_in(lines) == {"1": "ok", "2": "not ok, ok", "3": "skipped", "A::b": "skipped"}


@pytest.mark.parametrize(
    ("test", "way", "moved", "at_home", "verdict"),
    [
        ("1", AWAY, "ok", ["ok", "ok"], (1, 0, [])),
        ("1", AWAY, "not ok", ["not ok", "not ok"], (0, 1, [])),
        ("1", AWAY, "not ok", ["ok", "ok"], (0, 0, [DIFFERENT])),
        ("1", AWAY, "skipped", ["ok", "ok"], (0, 0, [DIFFERENT])),
        ("1", AWAY, None, ["ok", "ok"], (0, 0, [DIFFERENT])),
        ("1", AWAY, "ok", [None, None], (0, 0, [DIFFERENT])),
        ("1", AWAY, "ok", ["ok", "not ok"], (0, 0, [UNSTEADY])),
        ("1", AWAY, None, ["ok", "not ok"], (0, 0, [DIFFERENT])),
        ("exit", AWAY, "status 0", ["status 0", "status 0"], (0, 0, [])),
        ("exit", AWAY, "status 1", ["status 0", "status 0"], (0, 0, [DIFFERENT])),
        ("quick", TO_AND_FRO, "not ok", ["ok", "ok"], (0, 0, [TIMED])),
        ("quick", AWAY, "not ok", ["ok", "ok"], (0, 0, [DIFFERENT])),
        ("machine", AWAY, "not ok", ["ok", "ok"], (0, 0, [EXCUSED])),
    ],
)
def test_a_result_is_equal_only_if_every_run_has_it(
    test: str, way: str, moved: str | None, at_home: list[str | None], verdict: tuple[int, int, list[str]]
) -> None:
    moved_run, *home_runs = ({f"p: {test}": result} if result else {} for result in (moved, *at_home))
    equal, idle, findings = compare(SUITE, way, moved_run, home_runs)
    assert (equal, idle, [one.kind for one in findings]) == verdict


@pytest.mark.parametrize(("end", "kinds"), [("status 1", []), ("status -9", [DIFFERENT]), ("hung", [DIFFERENT])])
def test_an_excused_test_excuses_no_death_and_no_hang(end: str, kinds: list[str]) -> None:
    at_home = {"p: machine": "ok", "p: exit": "status 0"}
    findings = compare(SUITE, AWAY, {"p: machine": "not ok", "p: exit": end}, [at_home, at_home])[2]
    assert [one.kind for one in findings] == [EXCUSED, *kinds]


@pytest.mark.parametrize(("equal", "away", "has_passed"), [(1, 1, True), (0, 1, False), (1, 0, False)])
def test_a_suite_passes_only_if_tests_have_passed_and_run_away(equal: int, away: int, has_passed: bool) -> None:
    assert WayResult(AWAY, equal, 1, [], Absence(moves=1, tests=away), {}, {}, []).has_passed == has_passed
