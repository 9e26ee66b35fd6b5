"""The pytest plugin of `make vm-test`: the fixture `pair`, one boot for each pair, journals for a failure."""

import contextlib
from collections.abc import Generator, Iterator

import pytest

from tests.vm.cache import HERE, HarnessError
from tests.vm.pair import PAIRS, Pair, booted, running
from tests.vm.results import Results


class Pairs:
    """The pair that is up, and the change to the next one."""

    def __init__(self) -> None:
        self._stack = contextlib.ExitStack()
        self._current: Pair | None = None
        self._failures: dict[str, str] = {}

    def get(self, name: str) -> Pair:
        if name in self._failures:
            pytest.fail(self._failures[name], pytrace=False)
        if self._current and self._current.name == name:
            self._current.restore()
            return self._current
        self.close()
        kept = running()
        if kept and kept.name == name:
            self._stack.callback(kept.disconnect)
            self._stack.callback(kept.restore)
            self._current = kept
            return kept
        try:
            self._current = self._stack.enter_context(booted(name))
        except HarnessError:
            self._failures[name] = f"the pair {name} did not start for an earlier scenario"
            raise
        return self._current

    def close(self) -> None:
        self._current = None
        self._stack.close()


@pytest.fixture(scope="session")
def pairs() -> Iterator[Pairs]:
    with contextlib.closing(Pairs()) as pairs:
        yield pairs


@pytest.fixture
def pair(request: pytest.FixtureRequest, pairs: Pairs) -> Iterator[Pair]:
    """The machines that `@on(...)` names, booted and ready."""
    pair = pairs.get(request.param)
    yield pair
    for machine in pair:
        machine.end_jobs()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--resume", metavar="COMMIT", help="record the results, and skip what has passed since COMMIT")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "last: leaves a machine off or reconfigured, so it runs last on its pair")
    if since := config.getoption("resume"):
        try:
            config.pluginmanager.register(Results(HERE / "results.tsv", since))
        except HarnessError as error:
            raise pytest.UsageError(f"--resume needs a commit of this checkout: {error}") from None


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items.sort(
        key=lambda item: (list(PAIRS).index(str(item.callspec.params["pair"])), bool(item.get_closest_marker("last")))
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and report.when == "call":
        pair = item.funcargs["pair"]
        assert isinstance(pair, Pair)
        report.sections += [(f"journal of {machine.name}", machine.journal()) for machine in pair]
    return report
