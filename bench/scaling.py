"""The speed-up of an unchanged `make -j` against the number of nodes, beside distcc and icecream.

    python -m bench.scaling [--nodes 2,4,8,16] [--peers distcc,icecream] [--rounds N] [--copies N] [--gigabit]
    python -m bench.scaling --load FILE... --plot FILE

The nodes share two cores, so each gets a CPU quota.  Their /usr differ.  The build compiles copies of Lua, with three
jobs for each node.  Each round has a new cluster, so openMosix has no link open and no file cached; it knows
compilers by name.  The other tools run while no daemon of openMosix does, and icecream has sent its compiler to the
hosts beforehand.  The limit is one node with the quotas of all.  The methods change their order from round to round,
all objects are compared, and the table shows medians.  Needs root, two idle cores, and Debian's packages that it names
when they are missing.  One round of 8 nodes takes about three minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import time
from collections.abc import Sequence

from bench import peers, rig
from bench.own_work import Timed, start_accounting, timed
from bench.projects import C_COMPILER, LUA_FILES, install_lua
from bench.scaling_report import ALONE, LIMIT, OURS, Scaled, load, plot, save, table
from bench.spread_jobs import one_core_each
from omdiscd.balancing.capacity import BELIEVED_S
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node

TOTAL_QUOTA_PERCENT = 160
"""Of all nodes together.  The rest of the two cores is for the network and for this program."""
JOBS_PER_NODE = 3
_PEERS = (peers.DISTCC, peers.ICECREAM)
_GOSSIP_S = 2.0


class Round:
    """One build by each method, on a new cluster of `count` nodes."""

    def __init__(self, count: int, options: argparse.Namespace) -> None:
        self._count = count
        self._options = options
        self.quota_percent: int = options.quota or TOTAL_QUOTA_PERCENT // count
        self.copies: int = options.copies or max(2, count // 2)
        self._make = f"make -s -C lua -j{options.jobs or JOBS_PER_NODE * count}"

    def run(self, methods: Sequence[str]) -> dict[str, Timed]:
        """Raises if a build fails."""
        cores, differs = one_core_each(self._count), not self._options.same_usr
        runs = {}
        with rig.nodes_on(cores, different_usr=differs) as cluster:
            self._furnish(cluster)
            if self._options.gigabit:
                rig.use_gigabit_links(cluster)
            for method in methods:
                runs[method] = run = self._by(method, cluster)
                working = f"{100 * run.working_cores / self.quota_percent:.2f} working"
                print(f"{self._count} nodes, {method}: {run.seconds:.1f} s, {working}", file=sys.stderr)
        return runs

    def _by(self, method: str, cluster: Cluster) -> Timed:
        home, *hosts = cluster.nodes.values()
        if method == OURS:
            with rig.daemons(cluster, self._options.config or ""):
                return self._build(cluster, self._make, self.quota_percent, settle_s=BELIEVED_S + _GOSSIP_S)
        if method == peers.DISTCC:
            peers.start_distcc(home, hosts)
            return self._build(cluster, peers.with_distcc(self._make, self._count), self.quota_percent)
        if method == peers.ICECREAM:
            with peers.icecream(cluster):
                return self._build(cluster, peers.with_icecream(self._make), self.quota_percent)
        if method == ALONE:
            return self._build(cluster, self._make, self.quota_percent)
        with rig.nodes_on([",".join(one_core_each(2))]) as single:
            self._furnish(single)
            return self._build(single, self._make, self._count * self.quota_percent)

    def _furnish(self, cluster: Cluster) -> None:
        install_lua(cluster.nodes[1], self.copies)
        for node in cluster.nodes.values():
            start_accounting(node)

    def _build(self, cluster: Cluster, make: str, quota_percent: int, settle_s: float = 0.0) -> Timed:
        """Only the build runs under the quota.  `settle_s`: the time in which the nodes learn of theirs."""
        nodes = list(cluster.nodes.values())
        with contextlib.ExitStack() as stack:
            for node in nodes:
                _set_quota(node, quota_percent)
                stack.callback(_set_quota, node, 100)
            time.sleep(settle_s)
            run = timed(nodes, f"{make} >&2", C_COMPILER)
        digest = rig.shell(nodes[0], "sha256sum lua/*/*.o | sha256sum; rm lua/*/*.o")
        return Timed(run.seconds, digest, run.work_s, run.away_s)


def _set_quota(node: Node, percent: int) -> None:
    groups = [group / f"node{node.number}" for group in cgroups.lab_groups(node.lab)]
    limited = [group for group in groups if (group / "cpu.max").exists() or (group / "cpu.cfs_quota_us").exists()]
    if not limited or not cgroups.set_quota(limited[0], percent):
        raise OSError(f"the CPU quota of {node} cannot be set")


def measure(count: int, options: argparse.Namespace) -> Scaled:
    """All rounds on one number of nodes."""
    one_round = Round(count, options)
    methods = [OURS, *options.peers, LIMIT, *([ALONE] if options.alone else [])]
    runs: dict[str, list[Timed]] = {method: [] for method in methods}
    for number in range(options.rounds):
        for method, run in one_round.run(methods[::-1] if number % 2 else methods).items():
            runs[method].append(run)
    return Scaled(count, one_round.quota_percent, one_round.copies * LUA_FILES, runs)


def _counts(text: str) -> list[int]:
    words = text.split(",")
    if not all(word.isdecimal() and 2 <= int(word) <= 32 for word in words):
        raise argparse.ArgumentTypeError("numbers from 2 to 32, with commas between them")
    return [int(word) for word in words]


def _peers(text: str) -> list[str]:
    names = [] if text == "none" else list(dict.fromkeys(text.split(",")))
    if not set(names) <= set(_PEERS):
        raise argparse.ArgumentTypeError(f"'none', or some of {','.join(_PEERS)}")
    return names


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.scaling", description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=_counts, default=[2, 4, 8, 16], metavar="N,...", help="default: 2,4,8,16")
    parser.add_argument("--peers", type=_peers, default=list(_PEERS), help="default: distcc,icecream; or none")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--copies", type=int, default=0, help="of Lua (default: half the nodes, at least 2)")
    parser.add_argument("--jobs", type=int, default=0, help="for make's -j (default: three for each node)")
    parser.add_argument("--quota", type=int, default=0, metavar="PERCENT", help="of each node (default: 160 / nodes)")
    parser.add_argument("--alone", action="store_true", help="also time one node, which is otherwise calculated")
    rig.add_cluster_options(parser)
    parser.add_argument("--save", type=rig.writable, metavar="FILE.json", help="write every run's figures")
    parser.add_argument("--load", action="append", metavar="FILE.json", help="run nothing, use saved runs; repeatable")
    parser.add_argument("--plot", type=rig.writable, metavar="FILE.svg", help="draw the speed-ups")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table.  The exit status is 1 if two builds gave different objects."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.rounds < 1 or min(options.copies, options.jobs) < 0 or not 0 <= options.quota <= 100:
        parser.error("--rounds, --copies and --jobs must be at least 1, and --quota from 1 to 100")
    try:
        results = load(options.load or [])
    except (OSError, ValueError) as error:
        parser.error(str(error))
    if not options.load:
        rig.require(parser, ["make", "gcc", *(name for peer in options.peers for name in peers.PACKAGES[peer])])
        for count in options.nodes:
            results.append(measure(count, options))
            if options.save:
                save(results, options.save)
        print(f"Load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores.", file=sys.stderr)
    print(table(results))
    if options.plot:
        options.plot.write_text(plot(results))
    if differing := [str(one.nodes) for one in results if not one.is_consistent]:
        print(f"The builds on {', '.join(differing)} nodes gave different objects.", file=sys.stderr)
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
