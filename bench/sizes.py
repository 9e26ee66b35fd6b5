"""What the usual size costs, and what ten times that size costs.

    python -m bench.sizes [--only WORD]... [--patient] [--write]

Measures the CPU time of moves by the threads, descriptors, mappings and children of a job; the daemon's loop beside
many processes; and the helpers in a long batch of compilers.  Takes up to twenty minutes.  Needs root.
"""

import argparse
import json
import os
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench import page, rig
from bench.counts.meter import helpers_of
from bench.spread_jobs import PYTHON
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_USER
from omlab.process import PIPE, NodeProcess

_HERE = Path(__file__).resolve().parent
_COMMAND = "python -m bench.sizes"
_PATIENT = "[timeouts]\nscale = 20\n[migration]\nlease_s = 300\n"
_SAMPLED_RUNS = 50
Figures = dict[str, float]
"""By what is measured, with its unit."""


class Dimension(NamedTuple):
    """`measure` is given a size, `usual` or ten times that."""

    name: str
    usual: int
    measure: Callable[[Cluster, int], Figures]


def _check(job: NodeProcess) -> None:
    assert job.stdin is not None
    assert job.stdout is not None
    job.stdin.write(b"\n")
    if job.stdout.readline() != b"ok\n":
        raise RuntimeError("the job has found a difference, or has ended")


def _migrate(home: Node, job: NodeProcess, target: str) -> None:
    rig.shell(home, f"migrate {job.pid} {target}")


def moves(kind: str, cluster: Cluster, count: int, *, is_made_away: bool = False) -> Figures:
    """The CPU time of both nodes for the moves of a job with `count` things of a kind of sizes_job.py."""
    home = cluster.nodes[1]
    directory = rig.shell(home, "mktemp -d").strip()
    argv = [PYTHON, str(_HERE / "sizes_job.py"), kind, str(count)]

    def cpu_s(step: Callable[[], None]) -> float:
        before_s = rig.used_cpu_s(cluster)
        step()
        return rig.used_cpu_s(cluster) - before_s

    with home.popen(argv, user=ORDINARY_USER, directory=directory, stdin=PIPE, stdout=PIPE) as job:
        assert job.stdout is not None
        job.stdout.readline()
        if is_made_away:
            _migrate(home, job, "2")
            figures = {"making them, CPU s": cpu_s(partial(_check, job))}
        else:
            _check(job)
            figures = {"move out, CPU s": cpu_s(partial(_migrate, home, job, "2"))}
        if home.path_of(f"/run/openmosix/hpc/pid/{job.pid}/where").read_text().strip() != "2":
            raise RuntimeError(f"the job with {count} of the kind {kind} has not stayed away")
        figures["move home, CPU s"] = cpu_s(partial(_migrate, home, job, "home"))
        _check(job)
    rig.shell(home, f"rm -r {directory}")
    return figures


def crowd(cluster: Cluster, processes: int) -> Figures:
    """The daemon beside idle processes with 34 descriptors each, and a busy job for every 46 of them."""
    sizes = map(str, (processes, 34 * processes, processes // 46))
    argv = [PYTHON, str(_HERE / "sizes_crowd.py"), ORDINARY_USER, *sizes]
    printed = cluster.nodes[1].run(argv, timeout_s=rig.TIMEOUT_S).stdout
    names = "idle, CPU ms each second", "`mps -p`, CPU ms", "longest stretch of the loop, CPU ms"
    return {name: cpu_s * 1e3 for name, cpu_s in zip(names, json.loads(printed), strict=True)}


def _helpers_hold(cluster: Cluster) -> Iterator[tuple[int, float]]:
    """The descriptors and the anonymous memory in MiB of each daemon and helper."""
    for node in cluster.nodes.values():
        for pid in helpers_of(node):
            try:
                status, fds = node.path_of(f"/proc/{pid}/status").read_text(), node.path_of(f"/proc/{pid}/fd")
                yield len(os.listdir(fds)), int((status.partition("RssAnon:")[2] or "0").split()[0]) / 1024
            except FileNotFoundError, ProcessLookupError:  # it has ended
                continue


def batch(cluster: Cluster, runs: int) -> Figures:
    """The most that the helpers of both nodes hold while placed compilers translate one new file each."""
    home, held = cluster.nodes[1], []
    directory = rig.shell(home, "mktemp -d").strip()
    rig.shell(home, f'cd {directory}; for n in $(seq 0 {runs}); do echo "int f$n;" > $n.c; done; sleep 2')
    for first in range(0, runs, _SAMPLED_RUNS):
        order = ["run", [["/usr/bin/gcc", "-c", f"{number}.c"] for number in range(first, first + _SAMPLED_RUNS)]]
        rig.shell(home, f"cd {directory}; {sys.executable} {_HERE}/start_cost_job.py 2", json.dumps(order).encode())
        held.append([sum(column) for column in zip(*_helpers_hold(cluster), strict=True)])
    if not any(helper.name == "placer" for helper in helpers_of(home).values()):
        raise RuntimeError("no compiler was placed")
    rig.shell(home, f"rm -r {directory}")
    descriptors, memory_mib = map(max, zip(*held, strict=True))
    return {"helpers' descriptors": descriptors, "helpers' memory, MiB": memory_mib}


DIMENSIONS = (
    Dimension("threads", 200, partial(moves, "thread")),
    Dimension("open files", 1000, partial(moves, "file")),
    Dimension("pipes", 100, partial(moves, "pipe")),
    Dimension("socket pairs", 200, partial(moves, "socket_pair")),
    Dimension("mappings", 5000, partial(moves, "mapping")),
    Dimension("mapped files", 200, partial(moves, "mapped_file")),
    Dimension("children", 10, partial(moves, "child")),
    Dimension("threads made away", 100, partial(moves, "thread", is_made_away=True)),
    Dimension("mappings made away", 5000, partial(moves, "mapping", is_made_away=True)),
    Dimension("files mapped away", 200, partial(moves, "mapped_file", is_made_away=True)),
    Dimension("processes beside the daemon", 300, crowd),
    Dimension("placed compilers", 1000, batch),
)


def rows_of(dimension: Dimension, cluster: Cluster) -> Iterator[list[str]]:
    """Measure both sizes."""
    usual, large = (dimension.measure(cluster, size) for size in (dimension.usual, 10 * dimension.usual))
    for what in usual:
        figures = [f"{one[what]:.{2 if what.endswith(' s') else 0}f}" for one in (usual, large)]
        sizes = f"{dimension.usual:,} and {10 * dimension.usual:,}"
        yield [dimension.name, what, sizes, *figures, f"{large[what] / usual[what]:.1f}", f"{os.getloadavg()[0]:.0f}"]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__.splitlines()[0])
    parser.add_argument("--only", action="append", metavar="WORD", help="measure the dimensions with this word")
    parser.add_argument("--patient", action="store_true", help="raise the time-outs, for a machine that has other work")
    parser.add_argument("--write", action="store_true", help="put the rows into docs/sizes.md")
    options = parser.parse_args()
    if not (chosen := [one for one in DIMENSIONS if any(word in one.name for word in options.only or [""])]):
        parser.error(f"--only must be a part of one of: {', '.join(one.name for one in DIMENSIONS)}")
    rig.require(parser, ["python3", "gcc"])
    heads, rows = ("dimension", "figure", "sizes", "usual", "ten times", "ratio", "load average"), []
    cores = ",".join(map(str, os.sched_getaffinity(0)))
    with (
        rig.nodes_on([cores, cores], has_precedence=False) as cluster,
        rig.daemons(cluster, _PATIENT if options.patient else ""),
    ):
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])
        moves("thread", cluster, 1)  # the first move of a cluster also starts its zygotes
        for dimension in chosen:
            rows += (measured := list(rows_of(dimension, cluster)))
            print(*map("  ".join, measured), sep="\n", file=sys.stderr)
    print(table := page.markdown_table(heads, rows))
    if options.write:
        page.update_rows(f"{_COMMAND} --write", table, 2, page.PAGE.with_name("sizes.md"))


if __name__ == "__main__":
    main()
