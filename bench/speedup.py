"""How much faster a second machine makes everyday parallel work, with unchanged commands.

    python -m bench.speedup [--rounds N] [--only NAME]... [--gigabit] [--scale FACTOR] [--save FILE] [--plot FILE]
    python -m bench.speedup --load FILE... --plot FILE

Each workload runs on two nodes with one core each, whose /usr differ.  Without openMosix it runs on one such node, and
on one with both cores, which is the limit.  distcc and GNU parallel over ssh do the same work on two nodes where they
can.  The rounds are interleaved, every output is compared, and the table shows medians.  Needs root, two idle cores,
and Debian's packages that it names when they are missing.  One round of everything takes about six minutes.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from bench import peers, rig
from bench.own_work import Timed, start_accounting, timed
from bench.speedup_report import ALONE, LIMIT, OURS, Result, load, plot, save, table
from bench.speedup_workloads import FILES, Workload, workloads
from bench.spread_jobs import one_core_each
from omlab.node import Node

_SETTLE_S = 0.5
"""Before a run, so that it does not begin with the load of the last."""


def measure(ours: list[Node], plain: list[Node], chosen: list[Workload], rounds: int) -> list[Result]:
    """Run all workloads by all methods, in interleaved rounds.  The third of the `plain` nodes has both cores."""
    runs: dict[str, dict[str, list[Timed]]] = {one.name: defaultdict(list) for one in chosen}
    nodes = {ALONE: plain[:1], OURS: ours, LIMIT: plain[2:]}
    for number in range(rounds):
        for one in chosen:
            commands = dict.fromkeys(nodes, one.command) | one.peers
            for method in reversed(commands) if number % 2 else commands:
                time.sleep(_SETTLE_S)
                runs[one.name][method].append(
                    run := timed(nodes.get(method, plain[:2]), commands[method], one.programs)
                )
                print(f"round {number + 1}: {one.name}, {method}: {run.seconds:.1f} s", file=sys.stderr)
    return [Result(one.name, one.target, dict(runs[one.name])) for one in chosen]


def _furnish(homes: list[Node], hosts: list[Node], chosen: list[Workload]) -> None:
    for node in (*homes, *hosts):
        start_accounting(node)
        for name, text in FILES.items():
            rig.shell(node, f"cat >{name}", text.encode())
    for node in homes:
        for install in filter(None, (one.install for one in chosen)):
            install(node)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.speedup", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--only", action="append", metavar="NAME", help="workloads whose names begin so; repeatable")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the amount of work (default: 1)")
    rig.add_cluster_options(parser)
    parser.add_argument("--save", type=rig.writable, metavar="FILE.json", help="write every run's time and output")
    parser.add_argument(
        "--load", type=Path, action="append", metavar="FILE.json", help="run nothing, use saved results; repeatable"
    )
    parser.add_argument("--plot", type=rig.writable, metavar="FILE.svg", help="draw the speed-ups")
    return parser


def _benchmark(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Result]:
    if options.rounds < 1 or options.scale < 0.1:
        parser.error("--rounds must be at least 1, and --scale at least 0.1")
    known = workloads(options.scale)
    chosen = [one for one in known if one.name.startswith(tuple(options.only or [""]))]
    if not chosen:
        parser.error(f"no such workload; there are {', '.join(one.name for one in known)}")
    tools = {peer for one in chosen for peer in one.peers}
    needs = [*(one.needs for one in chosen), *(peers.PACKAGES[peer] for peer in tools)]
    rig.require(parser, (package for packages in needs for package in packages))

    cores = one_core_each(2)
    with (
        rig.nodes_on(cores, different_usr=not options.same_usr) as pair,
        rig.nodes_on([*cores, ",".join(cores)]) as without,
    ):
        ours, plain = list(pair.nodes.values()), list(without.nodes.values())
        _furnish([ours[0], plain[0], plain[2]], [ours[1], plain[1]], chosen)
        if options.gigabit:
            rig.use_gigabit_links(pair)
            rig.use_gigabit_links(without)
        if peers.DISTCC in tools:
            peers.start_distcc(plain[0], [plain[1]])
        if peers.PARALLEL in tools:
            peers.start_sshd(plain[0], plain[1])
        with rig.daemons(pair, options.config or ""):
            return measure(ours, plain, chosen, options.rounds)


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table.  The exit status is 1 if two runs of a workload gave different results."""
    parser = _parser()
    options = parser.parse_args(arguments)
    try:
        results = load(options.load or [])
    except (OSError, ValueError) as error:
        parser.error(str(error))
    if not options.load:
        results = _benchmark(parser, options)
    print(table(results))
    if options.save:
        save(results, options.save)
    if options.plot:
        options.plot.write_text(plot(results))
    if differing := [one.name for one in results if not one.is_consistent]:
        print(f"Different results in: {', '.join(differing)}.", file=sys.stderr)
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
