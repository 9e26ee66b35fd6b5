"""The latest result of each scenario, by which `make vm-test ARGS="--resume COMMIT"` runs in parts."""

from pathlib import Path

import pytest

from tests.vm.cache import call

_HEADING = "scenario\tresult\tcommit\tseconds"


class Results:
    """A pytest plugin that keeps the table at `path`, a file in a git checkout.

    It deselects the scenarios that have passed at the commit `since`, or at a later one.  Raises HarnessError.
    """

    def __init__(self, path: Path, since: str) -> None:
        git = "git", "-C", path.parent
        self._path = path
        is_dirty = call(*git, "status", "--porcelain", "--", ":/", f":!{path.name}")
        self._commit = call(*git, "rev-parse", "HEAD")[:8] + ("-dirty" if is_dirty else "")
        first = call(*git, "rev-parse", "--verify", f"{since}^{{commit}}")
        later = call(*git, "rev-list", "--ancestry-path", f"{since}..HEAD").split()
        self._accepted = {("passed", commit[:8]) for commit in (first, *later)}
        lines = path.read_text().splitlines()[1:] if path.exists() else []
        self._rows = {name: tuple(cells) for name, *cells in (line.split("\t") for line in lines)}

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        passed = [item for item in items if self._rows.get(item.name, ())[:2] in self._accepted]
        config.hook.pytest_deselected(items=passed)
        items[:] = [item for item in items if item not in passed]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._rows[report.nodeid.partition("::")[2]] = report.outcome, self._commit, f"{report.duration:.0f}"
            lines = ["\t".join((name, *cells)) for name, cells in sorted(self._rows.items())]
            self._path.write_text("\n".join([_HEADING, *lines, ""]))
