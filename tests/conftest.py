"""Rules of every test run: what is skipped and why, and that nothing is left behind.

A test with a marker of `capabilities.py` is skipped when the machine cannot run it, and the run ends with the reasons.
With OPENMOSIX_CI=1 (set by .ci/run) a skipped test fails the run, unless only a browser, the git history or the
processor's protection keys are missing.
At the end the run is searched for leaks. Each worker of pytest-xdist has its own label and searches for its own.
"""

import gc
import os
import shutil
import signal
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import hypothesis
import pytest

from migrated.daemon.preload import use_huge_pages
from omlab.kernel import reset_ignored_internal_signals
from tests.support import failure_logs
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
_E2E = Path(__file__).parent / "e2e"
_EXCUSED = ("may_be_missing", True)


@pytest.fixture(scope="session")
def run_label() -> str:
    """Label that must be part of the name of everything global a test makes (cgroups, clusters)."""
    return _label.name


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        config.option.basetemp = None  # below the worker's own directory, so that the paths carry its label


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.path.is_relative_to(_E2E):
        item.add_marker(pytest.mark.criu)


@pytest.hookimpl(trylast=True)  # after the selection by markers
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Run the files that use the shared cluster last in e2e/, so that its daemons do not idle beside the others."""
    sharing = {item.path for item in items if "shared_cluster" in item.fixturenames}
    items.sort(key=lambda item: (not item.path.is_relative_to(_E2E), item.path in sharing))


def pytest_collection_finish() -> None:
    """Make forks cheap, as the zygote does.  Many tests fork this process, which now has all modules loaded."""
    gc.collect()
    gc.freeze()
    use_huge_pages()


def pytest_runtest_setup(item: pytest.Item) -> None:
    failure_logs.begin_test()
    for name, missing in MARKERS.items():
        for marker in item.iter_markers(name):
            if reason := missing(*marker.args):
                if name in MAY_BE_MISSING:
                    item.user_properties.append(_EXCUSED)
                pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and (logs := failure_logs.recent_logs()):
        report.sections.append(("logs of the nodes", logs))
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.skipped and not hasattr(report, "wasxfail") and _EXCUSED not in report.user_properties:
        _skipped.append(f"{report.nodeid}: {_skip_reason(report)}")


def _skip_reason(report: pytest.TestReport) -> str:
    return report.longrepr[2].removeprefix("Skipped: ") if isinstance(report.longrepr, tuple) else ""


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.skipped:
        _skipped.append(f"{report.nodeid}: skipped as a whole")


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    _leaks.extend(getattr(node, "workeroutput", {}).get("leaks", []))  # a worker that crashed has no output


@pytest.hookimpl(trylast=True)  # after the workers have ended
def pytest_sessionfinish(session: pytest.Session) -> None:
    _leaks.extend(_label.leaks())
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["leaks"] = _leaks
    elif _leaks or (_skipped and os.environ.get("OPENMOSIX_CI") == "1"):
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


@pytest.hookimpl(trylast=True)  # after the durations
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if reasons := Counter(map(_skip_reason, terminalreporter.stats.get("skipped", []))):
        terminalreporter.section("skipped on this machine (PYTEST_ARGS=-rs names the tests)", yellow=True)
        for reason, count in reasons.most_common():
            terminalreporter.line(f"{count:5}  {reason}")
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
