"""Counts what one placed compiler run causes.  Unlike times, the counts are the same on a busy machine.

    python -m bench.counts [--jobs N] [--no-cxx] [--no-probes] [--functions N] [--keep DIRECTORY] [--name LAB]

The jobs start one at a time on node 2, whose /usr differs from home's.  They are gcc runs of Lua's build, and g++ runs
that read 300 headers from 12 directories.  For each kind the first run is cold, and the later ones are warm.  Probes in
the helpers count FUSE requests, link messages, intercepted calls, and the placer's Python calls.  They cost CPU time,
so take times from a run with --no-probes.  Needs root, gcc and g++; takes about a minute.
"""

import argparse
import ast
import contextlib
import json
import os
import pstats
import shutil
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

from bench import rig, start_cost_job
from bench.counts import probes
from bench.counts.meter import helpers_of, use_per_job
from bench.daemon_overhead import wait_for_map
from bench.own_work import ended_programs, start_accounting
from bench.projects import CXX_FLAGS, LUA_FILES, LUA_FLAGS, install_cxx, install_lua
from bench.spread_jobs import one_core_each
from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omlab.node_root import ORDINARY_HOME

_DRIVER = "/tmp/start_cost_job.py"
_CXX_UNITS = 6
_WARMING = 4
"""The gcc runs after which the host has seen nearly all of Lua's headers."""


class Counts:
    """The measurements on one cluster of two nodes."""

    def __init__(self, cluster: Cluster, options: argparse.Namespace) -> None:
        self._home, self._host = self._nodes = list(cluster.nodes.values())
        self._options = options

    def run(self, directory: str, commands: list[list[str]]) -> int:
        """Run the commands in a directory of the user, and return how many were placed.  Raises if one fails."""
        ended = len(ended_programs(self._host))
        command = f"cd {directory}; {sys.executable} {_DRIVER} 2"
        rig.shell(self._home, command, json.dumps(["run", commands]).encode() + b"\n")
        return ended_programs(self._host)[ended:].count(Path(commands[0][0]).name)

    def report(self, title: str, directory: str, commands: list[list[str]]) -> None:
        """`run` them, and print the figures per job."""
        self._take_trace()
        self._take_profile()
        before = [helpers_of(node) for node in self._nodes]
        jobs, placed = len(commands), self.run(directory, commands)
        print(f"{title}, {placed} of {jobs} placed; per job:")
        for side, node, then in zip(("at home", "on the host"), self._nodes, before, strict=True):
            print(f"  {side}: {use_per_job(then, helpers_of(node), jobs)}")
        trace = self._take_trace()
        if self._options.keep:
            (self._options.keep / title.replace(" ", "-")).write_text(trace)
        for kind, counted in sorted(_events(trace).items()):
            parts = ", ".join(f"{what} {round(count / jobs, 1):g}" for what, count in counted.most_common())
            print(f"  {kind}: {counted.total() / jobs:.1f} ({parts})")
        if calls := self._take_profile():
            print(f"  Python calls of the placer: {calls.total() / jobs:.0f}")
            for function, count in calls.most_common(self._options.functions):
                print(f"    {count / jobs:7.1f} {function}")
        sys.stdout.flush()

    def _take_trace(self) -> str:
        paths = [node.path_of(probes.TRACE) for node in self._nodes]
        trace = "".join(path.read_text() for path in paths)
        for path in paths:
            os.truncate(path, 0)
        return trace

    def _take_profile(self) -> Counter[str]:
        placers = [pid for pid, helper in helpers_of(self._home).items() if helper.name == "placer"]
        if self._options.no_probes or not placers:
            return Counter()
        path = self._home.path_of(probes.PROFILE)
        path.unlink(missing_ok=True)
        self._home.run(["sh", "-c", f"kill -USR2 {placers[0]}"])
        self._home.wait_for(path.exists, "the placer's profile")
        if self._options.keep:
            shutil.copy(path, self._options.keep / "placer.profile")
        rows = pstats.Stats(str(path)).stats.items()
        return Counter({pstats.func_std_string(function): figures[1] for function, figures in rows})


def _events(trace: str) -> dict[str, Counter[str]]:
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for kind, what, quoted in (line.split("\t") for line in trace.splitlines()):
        path = ast.literal_eval(quoted)
        counts[kind][f"{what} {_area_of(path)}" if path else what] += 1
    return counts


def _area_of(path: str) -> str:
    if path.startswith(ORDINARY_HOME):
        return "output" if path.endswith(".o") else "project"
    return "tmp" if path.startswith("/tmp") else "system"


def _start_daemon(node: Node, *, with_probes: bool) -> None:
    node.path_of("/etc/openmosix/openmosix.toml").write_text("[mfs]\nidentical = []\n")
    node.path_of(probes.TRACE).touch()
    node.path_of(probes.TRACE).chmod(0o666)
    if with_probes:
        (script := node.path_of("/tmp/omdiscd")).write_text(f"#!{sys.executable}\n{Path(probes.__file__).read_text()}")
        script.chmod(0o755)
        node.popen(["/tmp/omdiscd", "-n", "-i", "eth1"], stdout=DAEMON_LOG, stderr=DAEMON_LOG)
    else:
        node.start_daemon(wait=False)


@contextlib.contextmanager
def _prepared(options: argparse.Namespace) -> Iterator[Cluster]:
    how = {"start_daemon": False, "different_usr": True, "real_time": True}
    with Cluster(2, name=options.name, cores=one_core_each(2), **how) as cluster:
        home, host = cluster.nodes.values()
        start_accounting(host)
        install_lua(home)
        install_cxx(home, _CXX_UNITS)
        shutil.copy(start_cost_job.__file__, home.path_of(_DRIVER))
        for node in (home, host):
            _start_daemon(node, with_probes=not options.no_probes)
        for node in (home, host):
            node.wait_for_daemon(rig.TIMEOUT_S)
        wait_for_map(home, 2)
        home.wait_for(lambda: any(one.name == "catcher" for one in helpers_of(home).values()), "the catcher")
        yield cluster


def main() -> int:
    """Print the figures of cold and warm runs."""
    parser = argparse.ArgumentParser(prog="python -m bench.counts", description=__doc__.splitlines()[0])
    parser.add_argument("--jobs", type=int, default=8, help="warm gcc runs (default: 8)")
    parser.add_argument("--no-cxx", action="store_true", help="leave out the g++ runs")
    parser.add_argument("--no-probes", action="store_true", help="count only CPU time and wake-ups")
    parser.add_argument("--functions", type=int, default=0, metavar="N", help="list the placer's most called")
    parser.add_argument("--keep", type=Path, metavar="DIRECTORY", help="store each event, with the path of its file")
    parser.add_argument("--name", metavar="LAB", help="of the virtual cluster")
    options = parser.parse_args()
    if not 1 <= options.jobs < LUA_FILES - _WARMING:
        parser.error(f"--jobs must be from 1 to {LUA_FILES - _WARMING - 1}")
    if options.keep and not options.keep.is_dir():
        parser.error(f"{options.keep} is not a directory")
    rig.require(parser, ["gcc", "g++"])
    with _prepared(options) as cluster:
        counts, home = Counts(cluster, options), cluster.nodes[1]
        home.wait_for(lambda: counts.run(".", [["/usr/bin/gcc", "-dumpversion"]]), "a placed program")
        sources = sorted(home.path_of(f"{ORDINARY_HOME}/lua/1").glob("*.c"))
        gcc = [["/usr/bin/gcc", *LUA_FLAGS.split(), "-c", source.name] for source in sources]
        warming = gcc[1 :: LUA_FILES // _WARMING][:_WARMING]
        counts.report("cold gcc", "lua/1", gcc[:1])
        counts.run("lua/1", warming)
        counts.report("warm gcc", "lua/1", [one for one in gcc[1:] if one not in warming][: options.jobs])
        if not options.no_cxx:
            gxx = [["/usr/bin/g++", *CXX_FLAGS.split(), "-c", f"src/u{unit}.cc"] for unit in range(_CXX_UNITS)]
            counts.report("cold g++", "cxx", gxx[:1])
            counts.run("cxx", gxx[1:2])
            counts.report("warm g++", "cxx", gxx[2:])
    return 0


if __name__ == "__main__":
    sys.exit(main())
