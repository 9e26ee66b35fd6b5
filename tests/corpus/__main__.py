"""`python -m tests.corpus`: build Debian's packages on three virtual nodes, and compare with unmoved builds.

The exit status is 0 only if every selected entry equals its unmoved run, the logs have no failed recall, error or
traceback, and some of the work was done away from home.  With --suites, packages' own tests run away and move to and
fro instead, and each test's result must equal that at home.
"""

import argparse
import os
import shutil
import subprocess
import sys
from contextlib import closing
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

import msgspec

from omlab.kernel import reset_ignored_internal_signals
from omlab.node_root import CHECKOUT
from omprotocol.errors import MosixError
from tests.corpus import results, runs
from tests.corpus.entries import ENTRIES, Entry
from tests.corpus.results import Result
from tests.corpus.suites import verdicts
from tests.corpus.suites.catalogue import SUITES, Suite
from tests.corpus.suites.judge import SuiteJudge
from tests.corpus.trial import Trial, trial_cluster
from tests.real.__main__ import install
from tests.support.debian_sources import DebianSources

_LAB = f"corpus{os.getpid()}"


def main() -> int:
    options = _options()
    reset_ignored_internal_signals()
    return _suites(options) if options.suites else _builds(options)


def _builds(options: argparse.Namespace) -> int:
    entries = [entry for entry in ENTRIES if not options.entries or entry.name in options.entries]
    print(results.HEADING)
    found = _results(options, Corpus(options.directory.resolve(), options.stress, options.deadline), entries, Result)
    print(results.summary(found, len(entries)))
    if len(found) < len(entries) or not all(result.has_passed for result in found):
        return 1
    if not any(result.trial.away_cpu_s for result in found):
        print("nothing ran away from home, so this shows nothing")
        return 1
    return 0


def _suites(options: argparse.Namespace) -> int:
    suites = [suite for suite in SUITES if not options.entries or suite.name in options.entries]
    judge = SuiteJudge(suites, options.directory.resolve(), _LAB, options.stress or 0, options.deadline)
    print(verdicts.HEADING)
    with closing(judge):
        found = _results(options, judge, suites, verdicts.SuiteResult)
    ways = [way for result in found for way in result.ways]
    recalls = results.causes("causes of recalls", (way.recalls for way in ways))
    refusals = results.causes("causes of failed moves", (way.refusals for way in ways))
    print(*recalls, *refusals, verdicts.summary(found, len(suites)), sep="\n")
    return int(len(found) < len(suites) or not all(result.has_passed for result in found))


def _results[Stored](
    options: argparse.Namespace, judge: Corpus | SuiteJudge, entries: list, kind: type[Stored]
) -> list[Stored]:
    """Run each entry or load its result, as the options say, and print its line when it is ready."""

    def result_of(entry: Entry | Suite) -> Stored | None:
        result = results.load(judge.directory_of(entry), kind)
        is_kept = options.resume and result is not None and result.has_passed and result.commit == _commit()
        if not options.report and not is_kept:
            results.store(judge.directory_of(entry), result := judge.judge(entry, _commit()))
        if result is not None:
            print(result.line(), flush=True)
        return result

    with ThreadPool(judge.at_once) as threads:  # Ctrl-C does not wait for these threads
        found = (
            threads.imap(result_of, entries) if judge.at_once > 1 and not options.report else map(result_of, entries)
        )
        return [result for result in found if result is not None]


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.corpus", description=__doc__)
    parser.add_argument("entries", nargs="*", metavar="ENTRY", help="only these (default: all)")
    parser.add_argument("--stress", type=int, metavar="SEED", help="place everything, and move and recall at random")
    parser.add_argument("--suites", action="store_true", help="run test suites away; --stress then only sets the seed")
    parser.add_argument("--resume", action="store_true", help="skip the entries that have passed at this commit")
    parser.add_argument("--report", action="store_true", help="only print the stored results")
    parser.add_argument("--deadline", type=float, default=900, metavar="SECONDS", help="for one run (default: 900)")
    parser.add_argument("--directory", type=Path, default=CHECKOUT / "build/corpus", help="default: build/corpus")
    options = parser.parse_args()
    entries = SUITES if options.suites else ENTRIES
    if unknown := set(options.entries) - {entry.name for entry in entries}:
        known = "".join(f"\n  {entry.name:26} {entry.covers}" for entry in entries)
        parser.error(f"there is no entry {min(unknown)}; the entries are:{known}")
    if os.geteuid() != 0 and not options.report:
        parser.error("this needs root, to install packages and make virtual nodes")
    return options


class Corpus:
    """Runs entries in one way, and keeps their sources, outputs, results and logs below `directory`."""

    at_once = 1

    def __init__(self, directory: Path, seed: int | None, deadline_s: float) -> None:
        self._directory, self._seed, self._deadline_s = directory, seed, deadline_s
        self._sources = DebianSources(directory / "sources")

    def directory_of(self, entry: Entry) -> Path:
        """Where the entry's last run in this way is kept."""
        return self._directory / ("defaults" if self._seed is None else f"stress-{self._seed}") / entry.name

    def judge(self, entry: Entry, commit: str) -> Result:
        """Run the entry on three nodes, and compare.  Blocks for minutes; a failure is returned, not raised."""
        result = Result(entry.name, commit, "")
        shutil.rmtree(self.directory_of(entry), ignore_errors=True)
        try:
            inputs = self._install(entry)
            result.unmoved = self._stored_unmoved(entry) or self._unmoved(entry, inputs)
            result.trial = self._trial(entry, inputs)
            run_again = partial(self._unmoved, entry, inputs)
            result.failure, result.unmoved = results.compare(result.trial.run, result.unmoved, run_again)
        except (subprocess.SubprocessError, OSError, RuntimeError, MosixError) as error:
            result.failure = f"could not be run: {error}"
        return result

    def _install(self, entry: Entry) -> list[Path]:
        """Install what the entry needs, and return its input files."""
        install(list(entry.packages))
        for source in entry.sources:
            self._sources.install_build_dependencies(source)
        return [file for source in entry.sources for file in self._sources.fetch(source).iterdir()]

    def _stored_unmoved(self, entry: Entry) -> runs.Run | None:
        path = self._directory / "unmoved" / entry.name / "run.json"
        return msgspec.json.decode(path.read_bytes(), type=runs.Run) if path.exists() else None

    def _unmoved(self, entry: Entry, inputs: list[Path]) -> runs.Run:
        kept = self._directory / "unmoved" / entry.name
        with runs.nodes(1, _LAB) as cluster:
            run = runs.run(cluster.nodes[1], entry, inputs, self._deadline_s)
            runs.keep(cluster.nodes[1], kept)
        if run.status != 0 or not run.files:
            raise RuntimeError(f"it fails without openMosix; see {kept}/output.log")
        (kept / "run.json").write_bytes(msgspec.json.encode(run))
        return run

    def _trial(self, entry: Entry, inputs: list[Path]) -> Trial:
        kept = self.directory_of(entry)
        kept.mkdir(parents=True)
        with trial_cluster(_LAB, None if self._seed is None else f"{self._seed} {entry.name}") as lab:
            try:
                return lab.run(entry, inputs, self._deadline_s)
            finally:
                runs.keep(lab.home, kept)
                (kept / "daemons.log").write_text(lab.cluster.logs())


def _commit() -> str:
    describe = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    return (
        subprocess.run(describe, cwd=CHECKOUT, capture_output=True, text=True, check=False).stdout.strip() or "unknown"
    )


if __name__ == "__main__":
    sys.exit(main())
