"""What a second node gives to twenty everyday commands, in current releases of their tools.

    python -m bench.scorecard [NAME]... [--resume] [--rounds N] [--seconds N] [--untimed | --write] [--output DIRECTORY]

Each command runs on one node with one core, under `mosrun --wide` on two such nodes, and on one node with both cores,
which is the limit. The nodes run the openMosix that is installed for this interpreter, so the interpreter of another
checkout scores that checkout. They are desks (omlab/desk.py) unless --bare is given. Needs root, two idle cores and
micromamba. One round takes about 30 minutes.
"""

import argparse
import dataclasses
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from bench import rig
from bench.page import PAGE, write_table
from bench.scorecard.entries import Entry, entries
from bench.scorecard.report import ALONE, LIMIT, OURS, Score, Scorecard, plot, resume, table
from bench.scorecard.runs import RunSettings, run_once
from tests.support import toolsets

_RESULTS = "results.json"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.scorecard", description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help="the entries to run (default: all)")
    parser.add_argument("--resume", action="store_true", help="keep the saved runs, and make only the missing runs")
    parser.add_argument("--rounds", type=int, default=1, help="default: 1")
    parser.add_argument("--seconds", type=int, default=30, help="roughly the work of an entry (default: 30)")
    rig.add_cluster_options(parser)
    parser.add_argument("--bare", action="store_true", help="nodes without a terminal, nscd and a desktop")
    parser.add_argument(
        "--output", type=Path, default=toolsets.CACHE / "last", metavar="DIRECTORY", help="for results and logs"
    )
    timing = parser.add_mutually_exclusive_group()
    timing.add_argument("--untimed", action="store_true", help="for a busy machine: no speed-up and no limit")
    timing.add_argument("--write", action="store_true", help="renew the table and the picture in docs/")
    return parser


def _complete(card: Scorecard, entry: Entry, rounds: int, settings: RunSettings, output: Path) -> None:
    """Make the runs that the entry lacks, in interleaved rounds. Saves the scorecard after each run."""
    runs = card.scores.setdefault(entry.name, Score(entry.name, {})).runs
    methods = [ALONE, OURS, LIMIT] if settings.is_timed else [ALONE, OURS]
    missing = [
        method
        for number in range(rounds)
        for method in (reversed(methods) if number % 2 else methods)
        if len(runs.get(method, ())) <= number
    ]
    if missing and settings.is_timed:  # the first run would pay for reading the tools from the disk
        (short,) = (one for one in entries(1) if one.name == entry.name)
        run_once(short, LIMIT, dataclasses.replace(settings, tasks=1), output / f"{entry.name}.plain.log")
    for method in missing:
        run = run_once(entry, method, settings, output / f"{entry.name}{'' if method == OURS else '.plain'}.log")
        print(f"{entry.name}, {method}: {run.seconds:.1f} s, {run.cpu_s:.1f} s of CPU time", file=sys.stderr)
        runs.setdefault(method, []).append(run)
        card.save(output / _RESULTS)


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table. The exit status is 1 if a command has failed, or has given different results."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.seconds < 1:
        parser.error("--rounds and --seconds must be at least 1")
    known = {one.name: one for one in entries(options.seconds)}
    if unknown := [name for name in options.names if name not in known]:
        parser.error(f"there is no entry {unknown[0]}; choose from {', '.join(known)}")
    chosen = [known[name] for name in options.names or known]
    rig.require(parser, (package for one in chosen for package in one.debian), desk=not options.bare)
    if not shutil.which("micromamba"):
        parser.error("first install micromamba, which fetches the tools from conda-forge")
    settings = RunSettings(
        options.seconds, not options.untimed, options.gigabit, options.same_usr, options.config or "", not options.bare
    )
    conditions = f"{sys.prefix} and {settings}"
    try:
        options.output.mkdir(parents=True, exist_ok=True)
        card = resume(options.output / _RESULTS, conditions) if options.resume else Scorecard(conditions, {})
        for tools in filter(None, (one.tools for one in chosen)):
            toolsets.install(tools)
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        parser.error(str(error))
    for entry in chosen:
        _complete(card, entry, options.rounds, settings, options.output)
    scores = [card.scores[one.name] for one in chosen]
    print(table(scores))
    if options.write:
        write_table("make scorecard ARGS=--write", table(scores))
        PAGE.with_name("scorecard.svg").write_text(plot(scores))
    return 0 if all(one.verdict == "equal" for one in scores) else 1


if __name__ == "__main__":
    sys.exit(main())
