"""What it costs when several jobs on one host read the same files of their home.

    python -m bench.shared_input [--rounds N] [--jobs N] [--megabytes N] [--python PYTHON --module NAME]

Moved jobs read one file at once, over a gigabit link.  With --module, processes that have imported that module are
moved one after another instead, and the figures are those of a move after the first.  The rounds alternate between
default settings and `cache_mib = 0`.  The figures are medians.  Needs root.
"""

import argparse
import contextlib
import statistics
import time
from collections import defaultdict

from bench import rig
from bench.page import markdown_table
from bench.spread_jobs import PYTHON, one_core_each
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE, NodeProcess
from tests.support.traffic import sent_bytes

_SETTINGS = {"no cache": "[mfs]\ncache_mib = 0\n", "default": ""}
_SETTLING_S = 0.5


def _counters(cluster: Cluster) -> list[float]:
    return [time.monotonic(), sent_bytes(cluster.nodes[1]) / 1e6, *(rig.used_cpu_s(cluster, node) for node in (1, 2))]


def _since(before: list[float], cluster: Cluster, count: int = 1) -> list[float]:
    return [(late - early) / count for early, late in zip(before, _counters(cluster), strict=True)]


def _start(home: Node, argv: list[str]) -> NodeProcess:
    """Returns when the job has printed a line."""
    job = home.popen(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, stdin=PIPE, stdout=PIPE)
    if job.stdout is None or not job.stdout.readline():
        raise RuntimeError(f"{argv} has failed")
    return job


def _move(home: Node, jobs: list[NodeProcess]) -> None:
    for job in jobs:
        rig.shell(home, f"migrate {job.pid} 2")
    time.sleep(_SETTLING_S)


def _read_at_once(cluster: Cluster, jobs: list[NodeProcess], megabytes: int) -> list[float]:
    checksum = rig.shell(cluster.nodes[1], f"head -c {megabytes}MB /dev/urandom >input; cksum input").encode()
    _move(cluster.nodes[1], jobs)
    before = _counters(cluster)
    for job in jobs:
        assert job.stdin is not None
        job.stdin.write(b"\n")
    if any(job.stdout is None or job.stdout.readline() != checksum for job in jobs):
        raise RuntimeError("a job has read other contents")
    return _since(before, cluster)


def measure(settings: str, options: argparse.Namespace) -> list[float]:
    """The seconds, the megabytes that home has sent, and the CPU seconds of both nodes."""
    argv = ["sh", "-c", "echo; read line; cksum input"]
    if options.module:
        argv = [options.python, "-c", f"import {options.module}; print(flush=True); input()"]
    with rig.nodes_on(one_core_each(2), different_usr=True) as cluster, contextlib.ExitStack() as running:
        rig.use_gigabit_links(cluster)
        running.enter_context(rig.daemons(cluster, settings))
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])
        jobs = [running.enter_context(_start(cluster.nodes[1], argv)) for _ in range(options.jobs)]
        if not options.module:
            return _read_at_once(cluster, jobs, options.megabytes)
        _move(cluster.nodes[1], jobs[:1])
        before = _counters(cluster)
        _move(cluster.nodes[1], jobs[1:])
        return _since(before, cluster, len(jobs) - 1)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.shared_input", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--jobs", type=int, default=8, help="default: 8")
    parser.add_argument("--megabytes", type=int, default=500, help="default: 500")
    parser.add_argument("--python", default=PYTHON, help=f"default: {PYTHON}")
    parser.add_argument("--module", metavar="NAME", help="such as sklearn.ensemble")
    options = parser.parse_args()
    if min(options.rounds, options.megabytes, options.jobs - bool(options.module)) < 1:
        parser.error("this needs a round, a megabyte and a job, and with --module two jobs")
    rig.require(parser, ["python3"])
    runs = defaultdict(list)
    for _ in range(options.rounds):
        for name, settings in _SETTINGS.items():
            runs[name].append(measure(settings, options))
    rows = (
        [name, *(f"{statistics.median(one):.2f}" for one in zip(*some, strict=True))] for name, some in runs.items()
    )
    print(markdown_table(("", "seconds", "MB sent", "CPU seconds at home", "on the host"), rows))


if __name__ == "__main__":
    main()
