"""What a program costs that is placed at exec, and what one costs that is not.

    python -m bench.start_cost [--usr same|different] [--jobs N] [--only true|gcc|memory|delay]...

The jobs are `true` and the gcc runs of Lua's build.  They start one at a time on node 2, ordered as by `mosrun -2`.  An
uncounted first job opens the link and fills the caches.  CPU time at home is that of the node's cgroup, without the
order itself, which the requesting process and the daemon carry out.  On the host it is that of the helpers that outlive
the jobs.  Memory is the increase in each node's cgroup while placed `sleep`s run.  The delay is that of a program known
to be worth placing, relative to a copy that is unknown.  Needs root and gcc; takes about a minute.
"""

import argparse
import contextlib
import json
import shutil
import sys
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from balancer.starts.lifetimes import Executable
from bench import rig, start_cost_job
from bench.move_cost import NodeMeter
from bench.own_work import ended_programs, start_accounting
from bench.projects import LUA_FILES, LUA_FLAGS, install_lua
from bench.spread_jobs import one_core_each
from omdiscd.placement.programs_file import save_programs
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE, NodeProcess

PARTS = ("true", "gcc", "memory", "delay")
HELD_JOBS = 20
_KNOWN, _UNKNOWN = "/tmp/known", "/tmp/unknown"
_PROGRAM, _ERRORS = "/tmp/start_cost_job.py", "/tmp/start_cost_job.errors"
_SOURCES = f"{ORDINARY_HOME}/lua/1"
_ORDERING = ("omdiscd", Path(sys.executable).name)
SETTINGS = '[balancing]\nplace_at_exec = "all"\n'
"""By default `true` and `sleep` would be moved instead."""
_GOSSIP_S = 3.0
_LEAST_PLACED = 0.9
"""The share of the jobs without which the figures say little.  A process that is caught late runs at home."""


class Starts:
    """The measurements between two nodes.  Each returns a line of text, or raises RuntimeError."""

    def __init__(self, home: Node, host: Node, driver: NodeProcess) -> None:
        self._home, self._host = home, host
        self._driver = driver

    def true(self, count: int) -> str:
        """CPU time per run of `true`."""
        return self._cpu([["/usr/bin/true"]] * count)

    def gcc(self, count: int) -> str:
        """CPU time per gcc run."""
        return self._cpu(self.compilations()[:count])

    def compilations(self) -> list[list[str]]:
        """The commands of Lua's build."""
        sources = sorted(self._home.path_of(_SOURCES).glob("*.c"))
        return [["/usr/bin/gcc", *LUA_FLAGS.split(), "-c", source.name] for source in sources]

    def elapsed_s(self, commands: list[list[str]]) -> float:
        """The time that these take on the host, one after another."""
        began_s = time.monotonic()
        self._order("run", commands)
        return time.monotonic() - began_s

    def _cpu(self, commands: list[list[str]]) -> str:
        """CPU time per job, in total and by process."""
        self._order("run", commands[:1])
        name, count = Path(commands[0][0]).name, len(commands)
        ended = ended_programs(self._host).count(name)
        meter, before = NodeMeter(self._home), [_cpu_ms_by_process(node) for node in (self._home, self._host)]
        asking_ms = 1e3 * self._order("run", commands)
        at_home, at_host = map(_grown, before, map(_cpu_ms_by_process, (self._home, self._host)), strict=True)
        at_home["deputies"] = meter.finish()[0] - asking_ms - sum(at_home.values())
        placed = ended_programs(self._host).count(name) - ended
        if placed < _LEAST_PLACED * count or "move.done" in self._home.log():
            raise RuntimeError(f"only {placed} of {count} runs of {name} were placed:\n{self._home.log()}")
        at_home = {process: ms for process, ms in at_home.items() if process not in _ORDERING}
        return (
            f"{name}, {placed} of {count} placed: CPU at home {_per_job(at_home, placed)}; "
            f"on the host {_per_job(at_host, placed)}"
        )

    def memory(self) -> str:
        """Memory per job."""
        self._order("run", [["/usr/bin/sleep", "0"]])
        meters = [NodeMeter(node) for node in (self._home, self._host)]
        self._order("hold", [["/usr/bin/sleep", "600"]] * HELD_JOBS)
        self._host.wait_for(lambda: _commands(self._host).count("sleep") >= _LEAST_PLACED * HELD_JOBS, "placed jobs")
        home_mb, host_mb = (meter.finish()[1] / HELD_JOBS for meter in meters)
        return f"memory per job: {home_mb:.2f} MB at home, {host_mb:.2f} MB on the host"

    def delay(self) -> str:
        """The delay of an exec that is not placed: while home has room, and while the host has less than home."""
        idle_ms = 1e3 * self._order("time", [_KNOWN, _UNKNOWN])
        with _busy(self._home, 2), _busy(self._host, 6):
            time.sleep(_GOSSIP_S)
            busy_ms = 1e3 * self._order("time", [_KNOWN, _UNKNOWN])
        return (
            f"delay of an exec that is not placed: {idle_ms:.3f} ms on an idle node, {busy_ms:.3f} ms in a full cluster"
        )

    def _order(self, order: str, argument: object) -> float:
        self._driver.stdin.write(json.dumps([order, argument]).encode() + b"\n")
        if not (line := self._driver.stdout.readline()):
            raise RuntimeError(f"a job has failed:\n{self._home.path_of(_ERRORS).read_text()}{self._home.log()}")
        return float(line)


def _commands(node: Node) -> list[str]:
    return [command for _, command in _cpu_ms_by_process(node)]


def _cpu_ms_by_process(node: Node) -> dict[tuple[int, str], float]:
    """By PID and command."""
    found = {}
    for pid in node.processes():
        with contextlib.suppress(OSError):  # it has ended
            directory = node.path_of(f"/proc/{pid}")
            times = [int(file.read_text().split()[0]) for file in directory.glob("task/*/schedstat")]
            found[pid, (directory / "comm").read_text().strip()] = sum(times) / 1e6
    return found


def _grown(before: dict[tuple[int, str], float], after: dict[tuple[int, str], float]) -> dict[str, float]:
    grown: Counter[str] = Counter()
    for (pid, command), ms in after.items():
        grown[command] += ms - before.get((pid, command), 0.0)
    return dict(grown)


def _per_job(ms_by_command: dict[str, float], jobs: int) -> str:
    largest = sorted(ms_by_command.items(), key=lambda item: -item[1])
    parts = ", ".join(f"{command} {ms / jobs:.1f}" for command, ms in largest if ms / jobs >= 0.05)
    return f"{sum(ms_by_command.values()) / jobs:.1f} ms ({parts})"


@contextlib.contextmanager
def _busy(node: Node, count: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(node.popen(["nomig", "sha256sum", "/dev/zero"], user=ORDINARY_USER))
        yield


@contextlib.contextmanager
def prepared(*, different_usr: bool) -> Iterator[Starts]:
    """A new cluster, whose first node has Lua's sources and knows _KNOWN."""
    with rig.nodes_on(one_core_each(2), different_usr=different_usr) as cluster:
        home, host = cluster.nodes.values()
        start_accounting(host)
        install_lua(home)
        for copy in (_KNOWN, _UNKNOWN):
            shutil.copy("/usr/bin/true", home.path_of(copy))
        state = home.path_of("/var/lib/openmosix")
        save_programs(state, [Executable(_KNOWN)])
        with rig.daemons(cluster, SETTINGS), starts_on(home, host) as starts:
            yield starts


@contextlib.contextmanager
def starts_on(home: Node, host: Node) -> Iterator[Starts]:
    """`home` must have Lua's sources, and a daemon with SETTINGS."""
    shutil.copy(start_cost_job.__file__, home.path_of(_PROGRAM))
    streams = {"stdin": PIPE, "stdout": PIPE, "stderr": _ERRORS, "directory": _SOURCES}
    with home.popen([sys.executable, _PROGRAM, str(host.number)], user=ORDINARY_USER, **streams) as job:
        home.wait_for(lambda: "om-catcher" in _commands(home), "the catcher")
        yield Starts(home, host, job)


def main() -> int:
    """Print a line for each measurement."""
    parser = argparse.ArgumentParser(prog="python -m bench.start_cost", description=__doc__.splitlines()[0])
    parser.add_argument("--usr", choices=("same", "different"), help="the nodes' /usr (default: both in turn)")
    parser.add_argument("--jobs", type=int, default=LUA_FILES, help="gcc runs; `true` runs ten times as often")
    parser.add_argument("--only", action="append", choices=PARTS, help="repeatable")
    options = parser.parse_args()
    if not 1 <= options.jobs <= LUA_FILES:
        parser.error(f"--jobs must be from 1 to {LUA_FILES}")
    rig.require(parser, ["gcc"])
    for usr in [options.usr] if options.usr else ["same", "different"]:
        with prepared(different_usr=usr == "different") as starts:
            parts = {
                "true": partial(starts.true, 10 * options.jobs),
                "gcc": partial(starts.gcc, options.jobs),
                "delay": starts.delay,
                "memory": starts.memory,
            }
            for part, measure in parts.items():
                if part in (options.only or PARTS):
                    print(f"{usr} /usr, {measure()}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
