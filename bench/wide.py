"""Runs a build on emulated nodes of many processors, and counts the processors that have a compiler.

    python -m bench.wide [--nodes 4] [--cpus 16] [--seconds 20] [--files 256] [--name LAB]

The daemons are told that their nodes have that many processors.  The compilers are real, but each then stays runnable
for 0.5 to 1.5 times --seconds, and yields its processor to any other process.  So counts and the helpers' CPU time are
real.  Times are not: a job lasts as long on a crowded node, and all helpers share this machine.  Needs root and gcc.
"""

import argparse
import contextlib
import os
import random
import statistics
import sys
import time
from collections import defaultdict
from typing import NamedTuple

from bench import rig
from bench.counts.meter import helpers_of
from bench.own_work import ended_programs, start_accounting
from bench.spread_jobs import give_precedence
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omprotocol.processor_count import EMULATED_VARIABLE

_COMPILER = "cc1"
_HEADERS = ("assert", "ctype", "errno", "limits", "math", "signal", "stdint", "stdio", "stdlib", "string", "time")
_LOOK_S = 0.25
_STEADY = 0.25, 0.70
"""The parts of the work between which the build is neither starting nor ending."""
_BUSY_C = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

static double now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

__attribute__((constructor)) static void stay_runnable(int count, char **arguments) {
    int ms = 0;
    while (!strcmp(program_invocation_short_name, "cc1") && count--)
        sscanf(arguments[count], "BUSY_MS=%d", &ms);
    for (double end = now_ms() + ms; now_ms() < end;)
        sched_yield();
}
"""


class WideBuild(NamedTuple):
    """`compilers`: their number on each node, at each look.  `helpers_ms`: the CPU time of each at home, by name."""

    is_right: bool
    compilers: list[list[int]]
    ended_on: list[int]
    helpers_ms: dict[str, list[float]]
    rests: int

    def working(self, cpus: int) -> float:
        """The processors that have a compiler, in the middle of the build."""
        at_looks = [sum(min(cpus, count) for count in counts) for counts in self.compilers]
        done, steady = 0, []
        for working in at_looks:
            done += working
            if _STEADY[0] <= done / sum(at_looks) <= _STEADY[1]:
                steady.append(working)
        return statistics.mean(steady or at_looks)


def build(cluster: Cluster, files: int, seconds: float) -> WideBuild:
    """Run `make -j$(mosctl nproc)` on node 1 of a cluster whose daemons are up.

    Under `mosrun --wide`, nproc(1) gives that number too, but only to a process that may use all of home's processors.
    """
    nodes, home = list(cluster.nodes.values()), cluster.nodes[1]
    lengths_ms = _write_project(home, files, seconds)
    for node in nodes:
        start_accounting(node)
    home.wait_for(lambda: "catcher" in _helpers_ms(home), "the catcher")
    before, compilers = _helpers_ms(home), []
    command = ["sh", "-c", "LD_PRELOAD=$PWD/busy.so exec make -s -j$(mosctl nproc)"]
    with home.popen(command, user=ORDINARY_USER, directory=f"{ORDINARY_HOME}/wide") as make:
        # On a wide node it would find a processor at once.  Its children do not inherit this priority.
        home.run(["sh", "-c", f"chrt --reset-on-fork --other --pid 0 {make.pid} && renice -n -20 {make.pid}"])
        while (status := make.poll()) is None:
            compilers.append([_compilers_on(node) for node in nodes])
            time.sleep(_LOOK_S)
    objects = (home.path_of(f"{ORDINARY_HOME}/wide/{number}.o") for number in range(files))
    is_right = status == 0 and all(
        b"unit %d" % ms in path.read_bytes() for path, ms in zip(objects, lengths_ms, strict=True)
    )
    used_ms = {
        name: [ms - before[name].get(pid, 0.0) for pid, ms in by_pid.items()]
        for name, by_pid in _helpers_ms(home).items()
    }
    ended_on = [ended_programs(node).count(_COMPILER) for node in nodes]
    return WideBuild(is_right, compilers, ended_on, used_ms, home.log().count("placement.resting"))


def _write_project(home: Node, files: int, seconds: float) -> list[int]:
    draw = random.Random(1)
    lengths_ms = [int(1000 * seconds * draw.uniform(0.5, 1.5)) for _ in range(files)]
    rig.shell(home, "mkdir wide; cd wide; gcc -O1 -shared -fPIC -xc - -o busy.so", _BUSY_C.encode())
    directory = home.path_of(f"{ORDINARY_HOME}/wide")
    rules = ["all: " + " ".join(f"{number}.o" for number in range(files))]
    for number, ms in enumerate(lengths_ms):
        includes = "".join(f"#include <{name}.h>\n" for name in _HEADERS)
        (directory / f"{number}.c").write_text(f'{includes}char name[] = "unit {ms}";\n')
        rules.append(f"{number}.o:\n\tgcc -DBUSY_MS={ms} -c {number}.c")
    (directory / "Makefile").write_text("\n".join(rules) + "\n")
    return lengths_ms


def _compilers_on(node: Node) -> int:
    count = 0
    for pid in node.processes():
        with contextlib.suppress(OSError):  # it has ended
            count += node.path_of(f"/proc/{pid}/comm").read_text().strip() == _COMPILER
    return count


def _helpers_ms(node: Node) -> dict[str, dict[int, float]]:
    """From `stat`, which includes the threads that have ended."""
    found: dict[str, dict[int, float]] = defaultdict(dict)
    for pid, helper in helpers_of(node).items():
        with contextlib.suppress(OSError):  # it has ended
            fields = node.path_of(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
            found[helper.name][pid] = 1000 * (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return found


def _report(result: WideBuild, cpus: int) -> None:
    away = sum(result.ended_on[1:])
    print(f"{result.working(cpus):.1f} of {cpus * len(result.ended_on)} processors working")
    print(f"compilers by node: {result.ended_on}; at most {max(sum(one[1:]) for one in result.compilers)} away at once")
    print(f"rests: {result.rests}; objects: {'right' if result.is_right else 'WRONG'}")
    print("CPU time at home in ms, for each job away (and for each job):")
    for name, used_ms in sorted(result.helpers_ms.items(), key=lambda item: -max(item[1])):
        if away and max(used_ms) / away >= 0.05:
            each = (f"{ms / away:.1f} ({ms / sum(result.ended_on):.1f})" for ms in sorted(used_ms, reverse=True))
            print(f"  {name}: {' + '.join(each)}")


def main() -> int:
    """Print the figures.  Returns 1 if an object is wrong."""
    parser = argparse.ArgumentParser(prog="python -m bench.wide", description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--cpus", type=int, default=16, help="of each node (default: 16)")
    parser.add_argument("--seconds", type=float, default=20.0, help="the mean length of a job (default: 20)")
    parser.add_argument("--files", type=int, default=256)
    parser.add_argument("--name", metavar="LAB", help="of the virtual cluster")
    options = parser.parse_args()
    if min(options.nodes - 1, options.cpus, options.files) < 1 or options.seconds < 0:
        parser.error("this needs two nodes, a processor and a file, and no negative length")
    rig.require(parser, ["gcc", "make"])
    os.environ[EMULATED_VARIABLE] = str(options.cpus)
    how = {"start_daemon": False, "different_usr": True, "real_time": True}
    with Cluster(options.nodes, name=options.name, **how) as cluster:
        give_precedence(cluster)
        with rig.daemons(cluster, ""):
            result = build(cluster, options.files, options.seconds)
    _report(result, options.cpus)
    return 0 if result.is_right else 1


if __name__ == "__main__":
    sys.exit(main())
