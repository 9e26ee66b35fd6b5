"""Compares the results of a suite's tests with those at home, and words the report."""

from collections import Counter
from fnmatch import fnmatchcase

import msgspec

from tests.corpus.suites.catalogue import Suite
from tests.corpus.suites.mover import TO_AND_FRO, Absence
from tests.corpus.suites.parts import END, PASSED

HEADING = f"{'suite':24} {'way':10} {'tests':>5} {'away':>5} {'time away':>13} {'moves':>5} {'recalls':>7}  result"
EQUAL, DIFFERENT, UNSTEADY, TIMED, EXCUSED = "equal", "DIFFERENT", "unsteady at home", "timed", "excused"
_MISSING = "no result"

Results = dict[str, str]
"""By "PART: TEST"."""


class Finding(msgspec.Struct):
    """A test that does not count as equal, with its results at home and in the trial."""

    test: str
    kind: str
    at_home: list[str]
    moved: str
    reason: str = ""


class WayResult(msgspec.Struct):
    """`equal` counts the tests that passed in every run, and `idle` those that failed or were skipped in every run."""

    way: str
    equal: int
    idle: int
    findings: list[Finding]
    absence: Absence
    recalls: dict[str, int]
    refusals: dict[str, int]
    faults: list[str]

    @property
    def failures(self) -> list[str]:
        """What fails the suite, apart from different tests."""
        return [
            *(["NO TEST PASSED"] if not self.equal else []),
            *(["NO TEST RAN AWAY"] if not self.absence.tests else []),
            *([f"FAULTS IN THE LOGS: {len(self.faults)}"] if self.faults else []),
        ]

    @property
    def has_passed(self) -> bool:
        """Whether the suite shows something, and nothing differs without a stated reason."""
        return not self.failures and all(one.kind != DIFFERENT for one in self.findings)

    def lines(self, suite: str) -> list[str]:
        """Its line below HEADING, followed by the findings and faults."""
        away, kinds = self.absence, Counter(one.kind for one in self.findings)
        tests = self.equal + self.idle + sum(not one.test.endswith(f": {END}") for one in self.findings)
        counts = {EQUAL: self.equal, "skipped or failed as at home": self.idle, **kinds}
        verdict = ", ".join([*(f"{count} {kind}" for kind, count in counts.items() if count), *self.failures])
        seconds = f"{away.away_s:.1f}/{away.total_s:.1f} s"
        columns = f"{tests:5} {away.tests:5} {seconds:>13} {away.moves:5} {sum(self.recalls.values()):7}"
        details = [
            f"{one.kind}: {one.test}: {one.moved}; at home {' or '.join(one.at_home)}. {one.reason}".rstrip()
            for one in self.findings
        ]
        return [f"{suite:24} {self.way:10} {columns}  {verdict}", *(f"    {one}" for one in details + self.faults[:3])]


class SuiteResult(msgspec.Struct):
    """`failure` says why there are no `ways`."""

    suite: str
    commit: str
    ways: list[WayResult] = []
    failure: str = ""

    @property
    def has_passed(self) -> bool:
        """Whether it has passed in every way."""
        return not self.failure and all(way.has_passed for way in self.ways)

    def line(self) -> str:
        """Its lines below HEADING."""
        return (
            "\n".join(line for way in self.ways for line in way.lines(self.suite)) or f"{self.suite:24} {self.failure}"
        )


def part_of(test: str) -> str:
    """The name of the part that a key of Results belongs to."""
    return test.partition(": ")[0]


def compare(suite: Suite, way: str, moved: Results, at_home: list[Results]) -> tuple[int, int, list[Finding]]:
    """`equal`, `idle` and `findings` of a WayResult.  An unsteady test differs if its result never occurred at home."""
    equal, idle, findings = 0, 0, []
    for test in dict.fromkeys(test for results in (*at_home, moved) for test in results):
        usual, result = sorted({results.get(test, _MISSING) for results in at_home}), moved.get(test, _MISSING)
        if result not in usual:
            kind, reason = _excuse(suite, way, test)
            findings.append(Finding(test, kind, usual, result, reason))
        elif len(usual) > 1:
            findings.append(Finding(test, UNSTEADY, usual, result))
        elif not test.endswith(f": {END}"):
            equal, idle = equal + (result == PASSED), idle + (result != PASSED)
    return equal, idle, [one for one in findings if not _follows(one, findings)]


def _excuse(suite: Suite, way: str, test: str) -> tuple[str, str]:
    if way == TO_AND_FRO and any(fnmatchcase(test, pattern) for pattern in suite.timed):
        return TIMED, ""
    reasons = [reason for pattern, reason in suite.excused.items() if fnmatchcase(test, pattern)]
    return (EXCUSED, reasons[0]) if reasons else (DIFFERENT, "")


def _follows(finding: Finding, findings: list[Finding]) -> bool:
    """Whether it is only the exit status with which a part reports a failed test that is listed itself."""
    part = part_of(finding.test)
    is_exit = finding.test == f"{part}: {END}" and finding.moved.removeprefix("status ").isdigit()
    return is_exit and any(part_of(one.test) == part and one is not finding for one in findings)


def summary(results: list[SuiteResult], suites: int) -> str:
    """The totals."""
    ways = [way for one in results for way in one.ways]
    kinds = Counter(one.kind for way in ways for one in way.findings)
    counts = ", ".join(f"{count} {kind}" for kind, count in {EQUAL: sum(way.equal for way in ways), **kinds}.items())
    away, moves = sum(way.absence.tests for way in ways), sum(way.absence.moves for way in ways)
    passed = sum(one.has_passed for one in results)
    return (
        f"results: {counts}; {away} ran away; {moves} moves\n"
        f"{passed} passed, {len(results) - passed} failed, {suites - len(results)} not run"
    )
