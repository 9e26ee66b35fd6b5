"""`python -m tests.real`: install the programs, move each while it works, print (or write) the table."""

import argparse
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from omlab.cluster import Cluster
from omlab.kernel import reset_ignored_internal_signals
from tests.real.checkpoints import restarting
from tests.real.journey import Outcome, Travel, journey, there_and_back
from tests.real.programs import PROGRAMS, Program
from tests.real.wandering import wandering

PAGE = Path("docs/conformance.md")
_BEGIN, _END = "<!-- table: make real -->", "<!-- end of the programs -->"
_LOCK_TIMEOUT_S = 600


def main() -> int:
    """Run what was asked for; the status is 1 when a program was refused or its results differ."""
    names = [program.name for program in PROGRAMS]
    parser = argparse.ArgumentParser(prog="python -m tests.real", description=__doc__)
    parser.add_argument("--program", action="append", default=[], choices=names, help="only these (repeatable)")
    parser.add_argument("--command", help="this shell command instead; what it prints must not vary")
    parser.add_argument("--before", default="", metavar="COMMAND", help="run in its directory before --command")
    parser.add_argument("--result", action="append", default=[], metavar="FILE", help="one that --command leaves there")
    parser.add_argument("--seed", type=int, help="move at random moments, to random nodes, until the end")
    parser.add_argument("--checkpoints", action="store_true", help="save and restart at random moments; do not move")
    parser.add_argument("--every", type=float, default=2.0, metavar="SECONDS", help="mean between these moves")
    parser.add_argument("--jobs", type=int, default=1, help="programs at a time (default: 1)")
    parser.add_argument("--write", action="store_true", help="update docs/conformance.md with these programs")
    parser.add_argument("--name", default="real", help="name of the virtual cluster")
    parser.add_argument("--logs", action="store_true", help="print the daemons' logs at the end")
    options = parser.parse_args()
    programs = [program for program in PROGRAMS if program.name in (options.program or names)]
    if options.command:
        command, results = f"sh -c {shlex.quote(options.command)}", tuple(options.result)
        programs = [Program("command", (), "", command, before=options.before, results=results)]
    travel = there_and_back if options.seed is None else wandering(options.seed, options.every)
    travel = restarting(options.seed or 0) if options.checkpoints else travel
    install(sorted({package for program in programs for package in program.packages}))
    reset_ignored_internal_signals()
    write = options.write and not options.command and travel is there_and_back
    outcomes = run(programs, options.name, options.jobs, travel, logs=options.logs, write=write)
    wrong = [outcome.name for outcome in outcomes if not outcome.same]
    print(f"{len(outcomes) - len(wrong)} identical, {len(wrong)} not{': ' if wrong else ''}{', '.join(wrong)}")
    return 1 if wrong else 0


def install(packages: list[str]) -> None:
    """Install what is missing; what is there stays as it is.  Blocks; raises CalledProcessError."""
    missing = [name for name in packages if not version(name)]
    if missing:
        print("installing", *missing, flush=True)
        apt = ["apt-get", "-qq", "-o", f"DPkg::Lock::Timeout={_LOCK_TIMEOUT_S}"]
        quiet = {"env": {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}, "stdout": subprocess.DEVNULL}
        subprocess.run([*apt, "update"], check=True, **quiet)
        subprocess.run(
            [*apt, "install", "-y", "--no-install-recommends", "--no-upgrade", *missing], check=True, **quiet
        )


def version(package: str) -> str:
    """The version that is installed, "" for none."""
    query = ["dpkg-query", "-W", "-f", "${db:Status-Abbrev} ${Version}", package]
    state, _, number = subprocess.run(query, capture_output=True, text=True, check=False).stdout.partition(" ")
    return number.strip() if state == "ii" else ""


def run(
    programs: list[Program],
    name: str,
    jobs: int,
    travel: Travel = there_and_back,
    *,
    logs: bool = False,
    write: bool = False,
) -> list[Outcome]:
    """Run and move every program on three nodes.  With `write`, each result is written to the page at once.  Blocks."""
    outcomes = []
    with Cluster(3, name=name) as cluster:
        for node in cluster.nodes.values():
            node.wait_for(
                lambda node=node: node.run(["showmap"], check=False).stdout.count("10.77.0.") == 3, "three nodes"
            )
            node.run(["mosctl", "stay"])  # only what this test asks for is moved
        with ThreadPoolExecutor(jobs) as pool:
            for outcome in pool.map(lambda program: journey(cluster.nodes, program, travel), programs):
                print(f"{outcome.name:10} {'identical' if outcome.same else 'NOT'}: {outcome.text}", flush=True)
                outcomes.append(outcome)
                if write:
                    write_table([outcome])
        if logs:
            print(cluster.logs())
    return outcomes


def write_table(outcomes: list[Outcome]) -> None:
    """Update the lines of these programs in the page, and keep the others."""
    before, _, rest = PAGE.read_text().partition(_BEGIN)
    kept, _, after = rest.partition(_END)
    lines = {line.split(" | ")[0][2:]: line for line in kept.splitlines() if line.startswith("| ")}
    for outcome in outcomes:
        program = next(program for program in PROGRAMS if program.name == outcome.name)
        result = "identical" if outcome.same else f"**no**: {outcome.text}"
        about = [program.name, version(program.packages[0]), program.does, result]
        lines[program.name] = "| " + " | ".join(about).replace("\n", " ") + " |"
    table = ["| program | package version | workload | result |", "|---|---|---|---|"]
    table += [lines[program.name] for program in PROGRAMS if program.name in lines]
    PAGE.write_text(f"{before}{_BEGIN}\n{chr(10).join(table)}\n{_END}{after}")


if __name__ == "__main__":
    sys.exit(main())
