"""The speed of an unchanged `make -j` under openMosix, relative to distcc and icecream.

    python -m bench.scaling [--nodes 2,4,8] [--projects c,c++] [--peers distcc,icecream] [--rounds N] [--gigabit]
    python -m bench.scaling --load FILE... --plot FILE

The speed of a machine drifts by more than the tools differ.  So openMosix and one peer build at the same time, each on
a new cluster of its own, with equal CPU quotas on the same cores.  Both get the files in the same order, which each
round shuffles anew.  Neither has compiled anything before its first build; then the build is repeated.  All objects are
compared.  Needs root, an idle machine, and Debian's packages that it names when they are missing.
"""

import argparse
import contextlib
import itertools
import math
import os
import random
import sys
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import msgspec

from bench import peers, rig
from bench.own_work import Timed, start_accounting, timed
from bench.page import write_table
from bench.projects import C_COMPILER, CXX_COMPILER, install_equal_parts, install_googletest_units, install_lua
from bench.scaling_report import BUILDS, OURS, BuildPair, Scaled, load, plot, save, table
from bench.spread_jobs import one_core_each
from omdiscd.balancing.capacity import BELIEVED_S
from omdiscd.services import digests_ahead
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node
from omprotocol.paths import Paths

CORE_QUOTA_PERCENT = 90
"""Of all nodes on one core together.  The rest is for the network and for this program."""
LEAST_QUOTA_PERCENT = 20
"""A smaller node stands still for so long that the benchmark measures its quota, not the tool."""
_PEERS = (peers.DISTCC, peers.ICECREAM)
_ORDINARY_JAIL = "ordinary-jail"
"""A further peer: openMosix itself, with options that keep GCC out of the compiler jail and cancel each other."""
_NO_EFFECT = "-fbranch-probabilities -fno-branch-probabilities"
SETTLE_S = BELIEVED_S + 2.0
"""The time in which the daemons learn of the quotas and loads of all nodes."""


class BuiltProject(NamedTuple):
    """Sources that `install` copies into `directory`, once for each `nodes_per_copy` nodes."""

    directory: str
    install: Callable[[Node, int], None]
    nodes_per_copy: int
    compiler: tuple[str, ...]
    packages: tuple[str, ...]


PROJECTS = {
    "c": BuiltProject("lua", install_lua, 1, C_COMPILER, ("gcc",)),
    "c++": BuiltProject("units", install_googletest_units, 4, CXX_COMPILER, ("g++", "googletest")),
    "equal": BuiltProject("parts", install_equal_parts, 1, C_COMPILER, ("gcc",)),
}


def quota_of(nodes: int, cores: int) -> tuple[int, bool]:
    """The quota of each node in percent, and whether two such clusters have room to build at the same time."""
    alone = CORE_QUOTA_PERCENT // math.ceil(nodes / cores)
    return (alone // 2, True) if alone // 2 >= LEAST_QUOTA_PERCENT else (alone, False)


def measure(name: str, nodes: int, options: argparse.Namespace) -> Scaled:
    """All rounds of one project on one number of nodes.  Raises if a build fails."""
    result = Scaled(name, nodes, *quota_of(nodes, len(os.sched_getaffinity(0))), [])
    for seed in range(options.seed, options.seed + options.rounds):
        for peer in options.peers:
            for pair in _build_beside(peer, result, seed, options):
                result.pairs.append(pair)
                print(f"{name} on {nodes} nodes, {pair.build} build: {pair.ratio:.2f} of {peer}", file=sys.stderr)
    return result


def _build_beside(peer: str, setup: Scaled, seed: int, options: argparse.Namespace) -> Iterator[BuildPair]:
    project, tools = PROJECTS[setup.project], [OURS, peer] if seed % 2 else [peer, OURS]
    with contextlib.ExitStack() as stack:
        homes, builders = {}, {}
        for tool in tools:
            cluster = stack.enter_context(rig.nodes_on(one_core_each(setup.nodes), different_usr=not options.same_usr))
            homes[tool], nodes = cluster.nodes[1], list(cluster.nodes.values())
            project.install(homes[tool], options.copies or math.ceil(setup.nodes / project.nodes_per_copy))
            if options.gigabit:
                rig.use_gigabit_links(cluster)
            make = stack.enter_context(_serving(tool, cluster, options.config or ""))
            builders[tool] = partial(_build, nodes, project, make, _shuffled(homes[tool], project, seed, options.files))
            for node in nodes:
                start_accounting(node)
                set_quota(node, setup.quota_percent)
        threads = stack.enter_context(ThreadPoolExecutor(2 if setup.is_simultaneous else 1))
        for build in BUILDS:
            time.sleep(SETTLE_S)
            moves_before = homes[OURS].log().count("move.done")
            running = {tool: threads.submit(builder) for tool, builder in builders.items()}
            ours, theirs = running[OURS].result(), running[peer].result()
            yield BuildPair(build, peer, ours, theirs, homes[OURS].log().count("move.done") - moves_before)


@contextlib.contextmanager
def _serving(tool: str, cluster: Cluster, config: str) -> Iterator[str]:
    """Run the tool's servers.  Yields the make command that uses them, with the -j that the tool recommends."""
    home, *hosts = cluster.nodes.values()
    if tool in (OURS, _ORDINARY_JAIL):
        with rig.daemons(cluster, config):
            for node in (home, *hosts):  # what each daemon does a minute after its start
                node.run(digests_ahead.command_line(Paths().run_dir))
            compilers = "" if tool == OURS else f" CC='gcc {_NO_EFFECT}' CXX='g++ {_NO_EFFECT}'"
            yield f"make -j{rig.shell(home, 'mosctl nproc build').strip()}{compilers}"
    elif tool == peers.DISTCC:
        peers.start_distcc(home, hosts)
        yield peers.with_distcc("make", len(cluster.nodes))
    else:
        with peers.icecream(cluster):
            yield peers.with_icecream("make", len(cluster.nodes))


def _shuffled(home: Node, project: BuiltProject, seed: int, most: int) -> list[str]:
    """The objects to build.  In a fixed order, the place of the longest compilation would decide the result."""
    sources = rig.shell(home, f"cd {project.directory}; echo */*.c*").split()
    objects = sorted(f"{os.path.splitext(source)[0]}.o" for source in sources)
    random.Random(seed).shuffle(objects)
    return objects[: most or None]


def _build(nodes: list[Node], project: BuiltProject, make: str, objects: list[str]) -> Timed:
    run = timed(nodes, f"{make} -s -C {project.directory} {' '.join(objects)} >&2", project.compiler)
    digest = rig.shell(nodes[0], f"cd {project.directory}; sha256sum */*.o | sha256sum; rm */*.o")
    return msgspec.structs.replace(run, output=digest)


def set_quota(node: Node, percent: int) -> None:
    """Limit a node to so much of a processor.  Raises OSError."""
    groups = [group / f"node{node.number}" for group in cgroups.lab_groups(node.lab)]
    limited = [group for group in groups if (group / "cpu.max").exists() or (group / "cpu.cfs_quota_us").exists()]
    if not limited or not cgroups.set_quota(limited[0], percent):
        raise OSError(f"the CPU quota of {node} cannot be set")


def _counts(text: str) -> list[int]:
    words = text.split(",")
    if not all(word.isdecimal() and 2 <= int(word) <= 32 for word in words):
        raise argparse.ArgumentTypeError("numbers from 2 to 32, with commas between them")
    return [int(word) for word in words]


def _some_of(choices: Collection[str], text: str) -> list[str]:
    names = list(dict.fromkeys(text.split(",")))
    if not set(names) <= set(choices):
        raise argparse.ArgumentTypeError(f"some of {','.join(choices)}")
    return names


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.scaling", description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=_counts, default=[2, 4, 8], metavar="N,...", help="default: 2,4,8")
    parser.add_argument(
        "--projects", type=partial(_some_of, PROJECTS), default=["c", "c++"], help="default: c,c++; also equal"
    )
    parser.add_argument(
        "--peers",
        type=partial(_some_of, (*_PEERS, _ORDINARY_JAIL)),
        default=list(_PEERS),
        help=f"default: {','.join(_PEERS)}; also {_ORDINARY_JAIL}",
    )
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seed", type=int, default=1, help="for the order of the files in the first round")
    parser.add_argument("--copies", type=int, default=0, help="of the sources (default: by the number of nodes)")
    parser.add_argument("--files", type=int, default=0, help="compile only so many, to try the benchmark out")
    rig.add_cluster_options(parser)
    parser.add_argument("--save", type=rig.writable, metavar="FILE.json", help="write every run's figures")
    parser.add_argument("--load", action="append", metavar="FILE.json", help="run nothing, use saved runs; repeatable")
    parser.add_argument("--plot", type=rig.writable, metavar="FILE.svg", help="draw the speed-ups")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/benchmarks.md")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table.  The exit status is 1 if two builds gave different objects."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.rounds < 1 or min(options.copies, options.files) < 0:
        parser.error("--rounds, --copies and --files must be at least 1")
    try:
        results = load(options.load or [])
    except (OSError, ValueError) as error:
        parser.error(str(error))
    if not options.load:
        packages = [PROJECTS[name].packages for name in options.projects] + [
            peers.PACKAGES.get(one, ()) for one in options.peers
        ]
        rig.require(parser, itertools.chain(["make"], *packages))
        if quota_of(max(options.nodes), len(os.sched_getaffinity(0)))[0] < LEAST_QUOTA_PERCENT:
            parser.error(f"each of {max(options.nodes)} nodes would get less than {LEAST_QUOTA_PERCENT} % of a core")
        for name, nodes in itertools.product(options.projects, options.nodes):
            results.append(measure(name, nodes, options))
            if options.save:
                save(results, options.save)
        print(f"Load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores.", file=sys.stderr)
    print(table(results))
    if options.write:
        write_table("python -m bench.scaling --write", table(results))
    if options.plot:
        options.plot.write_text(plot(results))
    if differing := [str(one.nodes) for one in results if not one.is_consistent]:
        print(f"The builds on {', '.join(differing)} nodes gave different objects.", file=sys.stderr)
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
