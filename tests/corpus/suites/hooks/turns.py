"""A plugin of pytest that waits for its turn before each test, and prints the results as TAP; see ../parts.py."""

import os

import pytest

_ANSWERS = 9
_output = os.dup(2)  # before pytest captures it
os.set_inheritable(_ANSWERS, False)
_outcomes: set[str] = set()


def pytest_runtest_logstart() -> None:
    os.write(_output, b"\n# turn\n")
    os.read(_ANSWERS, 1)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _outcomes.add(report.outcome)
    if report.failed:  # at once, because the process may hang later
        os.write(_output, "".join(f"\n# {line}" for line in report.longreprtext.splitlines()).encode())


def pytest_runtest_logfinish(nodeid: str) -> None:
    verdict, directive = "not ok" if "failed" in _outcomes else "ok", " # SKIP" if "skipped" in _outcomes else ""
    os.write(_output, f"\n{verdict} - {nodeid.partition('::')[2]}{directive}\n".encode())
    _outcomes.clear()
