"""Rules of every test run: what is skipped and why, and that nothing is left behind.

A test marked root, fuse, criu, lab, browser or history is skipped with the reason when the machine cannot do it; with
OPENMOSIX_CI=1 (set by .ci/run) a skipped test fails the run, unless only a browser or the git history is missing. At
the end the run is searched for leaks.
"""

import os
import shutil
import signal

import hypothesis
import pytest

from omlab.kernel import reset_ignored_internal_signals
from tests.support.capabilities import MARKERS, MAY_BE_MISSING
from tests.support.leaks import RunLabel

# Processes started by tests must not inherit make's state.
reset_ignored_internal_signals()
# Nor what `&` and nohup do.  A handler becomes the default action at exec, and leaves this process as it was.
for _signal in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(_signal) == signal.SIG_IGN:
        signal.signal(_signal, lambda *_: None)
# No test may fail because the machine is busy.
hypothesis.settings.register_profile("untimed", deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.load_profile("untimed")
_label = RunLabel()
_leaks: list[str] = []
_skipped: list[str] = []
_excused: set[str] = set()


@pytest.fixture(scope="session")
def run_label() -> str:
    """Label that must be part of the name of everything global a test makes (cgroups, clusters)."""
    return _label.name


def pytest_runtest_setup(item: pytest.Item) -> None:
    for name, missing in MARKERS.items():
        if item.get_closest_marker(name) and (reason := missing()):
            if name in MAY_BE_MISSING:
                _excused.add(item.nodeid)
            pytest.skip(reason)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.skipped and not hasattr(report, "wasxfail") and report.nodeid not in _excused:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
        _skipped.append(f"{report.nodeid}: {reason}")


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.skipped:
        _skipped.append(f"{report.nodeid}: skipped as a whole")


def pytest_sessionfinish(session: pytest.Session) -> None:
    _leaks.extend(_label.leaks())
    if _leaks or (_skipped and os.environ.get("OPENMOSIX_CI") == "1"):
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if _leaks:
        terminalreporter.section("left behind by the tests (this fails the run)", red=True)
        for line in _leaks:
            terminalreporter.line(line)
    if _skipped and os.environ.get("OPENMOSIX_CI") == "1":
        terminalreporter.section("skipped, which CI does not accept", red=True)
        for line in _skipped:
            terminalreporter.line(line)


def pytest_unconfigure() -> None:
    shutil.rmtree(_label.directory, ignore_errors=True)
