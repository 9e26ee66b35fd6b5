"""Installs a suite, runs it at home and in each way, and keeps its outputs and logs."""

import queue
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from omlab.node import Node
from omprotocol.errors import MosixError
from tests.corpus.suites import parts
from tests.corpus.suites.catalogue import Suite
from tests.corpus.suites.mover import WAYS, Absence, Mover
from tests.corpus.suites.verdicts import DIFFERENT, Results, SuiteResult, WayResult, compare, part_of
from tests.corpus.trial import causes_in, faults_in, trial_cluster
from tests.real.__main__ import install
from tests.support.clusters import stay
from tests.support.debian_sources import DebianSources

_CHOSEN_TURNS = 20
"""Of a suite in one way, on average."""


class _Trial(NamedTuple):
    """`faults` are those of all nodes meanwhile, so a fault also fails the suites that run beside its own."""

    results: Results
    absence: Absence
    causes: tuple[dict[str, int], dict[str, int]]
    faults: list[str]


class SuiteJudge:
    """Judges any of `suites`, and keeps everything below `directory`.  `deadline_s` is for one part.

    One cluster serves them all, since most take less time than its start.  Each node is home to one suite at a time.
    """

    at_once = 3

    def __init__(self, suites: list[Suite], directory: Path, lab: str, seed: int, deadline_s: float) -> None:
        self._packages = sorted({package for suite in suites for package in (suite.name, *suite.packages)})
        self._directory, self._lab, self._seed, self._deadline_s = directory, lab, seed, deadline_s
        self._sources = DebianSources(directory / "sources")
        self._stack, self._setting_up = ExitStack(), threading.Lock()
        self._nodes: dict[int, Node] = {}
        self._free: queue.SimpleQueue[Node] = queue.SimpleQueue()

    def close(self) -> None:
        """Remove the cluster."""
        self._stack.close()

    def directory_of(self, suite: Suite) -> Path:
        """Where the suite's last run with this seed is kept."""
        return self._directory / f"suites-{self._seed}" / suite.name

    def judge(self, suite: Suite, commit: str) -> SuiteResult:
        """Blocks for a minute or more; a failure is returned, not raised.  `at_once` threads may call it."""
        shutil.rmtree(self.directory_of(suite), ignore_errors=True)
        self.directory_of(suite).mkdir(parents=True)
        try:
            with self._home() as home, tempfile.TemporaryDirectory() as scratch:
                return SuiteResult(suite.name, commit, self._judge(suite, home, self._files(suite, Path(scratch))))
        except (subprocess.SubprocessError, OSError, RuntimeError, MosixError, SystemExit) as error:  # no mirror
            return SuiteResult(suite.name, commit, failure=f"could not be run: {error}")

    @contextmanager
    def _home(self) -> Iterator[Node]:
        with self._setting_up:
            if not self._nodes:
                install(self._packages)  # first, because the nodes have an overlay on /usr
                self._nodes = self._stack.enter_context(trial_cluster(self._lab)).cluster.nodes
                for node in self._nodes.values():
                    self._free.put(node)
        home = self._free.get()
        try:
            stay(home)  # only a Mover moves anything
            yield home
        finally:
            self._free.put(home)

    def _files(self, suite: Suite, scratch: Path) -> Path:
        """A directory with the suite's files from its source package, with Debian's patches."""
        (files := scratch / "files").mkdir()
        if suite.source:
            with self._setting_up:
                description = next(self._sources.fetch(suite.source).glob("*.dsc"))
            subprocess.run(["dpkg-source", "-x", description, "tree"], cwd=scratch, check=True, capture_output=True)
            subprocess.run(["cp", "-a", "--parents", *suite.files, files], cwd=scratch / "tree", check=True)
        return files

    def _judge(self, suite: Suite, home: Node, files: Path) -> list[WayResult]:
        run = partial(self._run, suite, home, files)
        at_home = [run("home-1"), run("home-2")]
        working = {part_of(test) for results in at_home for test, result in results.items() if result == parts.PASSED}
        if broken := [part.name for part in suite.parts if part.name not in working]:
            raise RuntimeError(f"no test of {', '.join(broken)} passes at home; see {self.directory_of(suite)}")
        trials = {way: self._trial(suite, home, files, way, len(at_home[0])) for way in WAYS}
        found = [one for way, trial in trials.items() for one in compare(suite, way, trial.results, at_home)[2]]
        if doubtful := {part_of(one.test) for one in found if one.kind == DIFFERENT}:  # perhaps unsteady
            again = replace(suite, parts=tuple(part for part in suite.parts if part.name in doubtful))
            others = {test: result for test, result in at_home[0].items() if part_of(test) not in doubtful}
            at_home += [others | self._run(again, home, files, name) for name in ("home-3", "home-4")]
        return [
            WayResult(way, *compare(suite, way, one.results, at_home), one.absence, *one.causes, one.faults)
            for way, one in trials.items()
        ]

    def _trial(self, suite: Suite, home: Node, files: Path, way: str, tests: int) -> _Trial:
        name, hosts = way.replace(" ", "-"), [number for number in self._nodes if number != home.number]
        mover = Mover(home, hosts, way, _CHOSEN_TURNS / tests, f"{self._seed} {suite.name} {way}")
        before = {node: len(node.log()) for node in self._nodes.values()}
        try:
            results = self._run(suite, home, files, name, mover)
        finally:
            logs = {node: node.log()[start:] for node, start in before.items()}
            text = "".join(f"--- node {node.number}{', home' * (node is home)}\n{log}" for node, log in logs.items())
            (self.directory_of(suite) / f"{name}.daemons.log").write_text(text)
        return _Trial(results, mover.absence, causes_in(logs[home]), faults_in(text))

    def _run(self, suite: Suite, home: Node, files: Path, name: str, mover: Mover | None = None) -> Results:
        parts.prepare(home, files)
        results: Results = {}
        with (self.directory_of(suite) / f"{name}.log").open("w") as log:
            for part in suite.parts:
                found, output = parts.run(home, part, self._deadline_s, mover)
                results |= found
                print(f"=== {part.name}\n{output}", file=log, flush=True)
        return results
