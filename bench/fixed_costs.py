"""What a daemon's start costs, and what the helpers of a job cost while it waits on another node.

    python -m bench.fixed_costs [--rounds N] [--seconds S] [--only NAME]... [--against OMDISCD]

A start lasts until the zygote has forked the helpers of /mfs and the node is quiet.  It includes the measurement of the
node's speed.  A job's figures are those of its helpers on both nodes.  "beside a pool" is home's daemon alone, while a
pool with tasks of 10 MB runs at home.  With --against, the rounds alternate with the daemon of another installation.
The figures are medians.  Needs root and cgroup version 2.
"""

import argparse
import contextlib
import os
import signal
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from bench.counts.meter import HelperUse, helpers_of
from bench.daemon_overhead import process_tree, wait_for_map
from bench.move_cost import TIMEOUT_S, group_cpu_ms, unified_group
from bench.page import markdown_table
from migrated.linux.procfs import innermost_id
from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S
from omdiscd.balancing import speed
from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omlab.node_root import ORDINARY_USER

_PYTHON = ["/usr/bin/python3", "-c"]
JOBS = {
    "sleep": (["sleep", "1h"], 0),
    "child": (["sh", "-c", "sleep 1h; exit"], 0),
    "terminal": ([*_PYTHON, "import pty; pty.spawn(['sh', '-c', 'sleep 1h; exit'])"], 2),
    "worker": ([*_PYTHON, "import multiprocessing, time; pool = multiprocessing.Pool(1); time.sleep(3600)"], 1),
}
"""The command, and which process of its tree is moved."""
_POOL = "import multiprocessing\npool = multiprocessing.Pool(4)\nwhile True: pool.map(sum, [bytes(10**7)] * 16, 1)"
_STARTED = {"catcher", "mfs-server"}
_SETTLING_S = ATTR_LEASE_S + 3.0
"""Until then the file server checks the names that a move has looked up."""
_QUIET_MS, _QUIET_S = 10.0, 0.5
Figures = Iterator[tuple[str, float]]


def start_ms(nodes: list[Node], daemon: Path) -> float:
    """Start the daemons of new nodes, and return the mean CPU time of one with all that it has started."""

    def used_ms() -> float:
        return statistics.mean(group_cpu_ms(unified_group(node)) for node in nodes)

    before_ms = last_ms = used_ms()
    for node in nodes:
        node.popen([str(daemon), "-n", "-i", "eth1"], stdout=DAEMON_LOG, stderr=DAEMON_LOG)
    for node in nodes:
        node.wait_for(node.path_of(f"/var/lib/openmosix/{speed.FILE}").exists, "the node's speed")
        node.wait_for(lambda node=node: {one.name for one in helpers_of(node).values()} >= _STARTED, "its helpers")
    while used_ms() > last_ms + _QUIET_MS:
        last_ms = used_ms()
        time.sleep(_QUIET_S)
    return last_ms - before_ms


def waiting_jobs(home: Node, host: Node, names: list[str], seconds: float) -> Figures:
    """Move these jobs, and measure them all in the same period."""
    helpers = {}
    for node in (home, host):
        node.run(["mosctl", "stay"])
    for name in names:
        argv, index = JOBS[name]
        known, root = _helpers(home, host), home.popen(argv, user=ORDINARY_USER, directory="/").host_pid
        job = home.wait_for(lambda root=root, index=index: process_tree(root)[index], "the job")
        home.run(["migrate", str(innermost_id(job)), str(host.number)], timeout_s=TIMEOUT_S)
        helpers[name] = _helpers(home, host).keys() - known.keys()
    time.sleep(_SETTLING_S)
    used = _use_per_s(seconds, home, host)
    for name, keys in helpers.items():
        yield f"{name}: wake-ups/s", sum(used[key][1] for key in keys & used.keys())
        yield f"{name}: CPU, ms/s", sum(used[key][0] for key in keys & used.keys())


def beside_a_pool(home: Node, seconds: float) -> Figures:
    """Measure the daemon, with its balancer on."""
    (daemon,) = (key for key, helper in _helpers(home).items() if helper.name == "omdiscd")
    pool = home.popen([*_PYTHON, _POOL], user=ORDINARY_USER, directory="/")
    yield "daemon beside a pool: CPU, ms/s", _use_per_s(seconds, home)[daemon][0]
    for pid in process_tree(pool.host_pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _helpers(*nodes: Node) -> dict[tuple[int, int], HelperUse]:
    return {(node.number, pid): use for node in nodes for pid, use in helpers_of(node).items()}


def _use_per_s(seconds: float, *nodes: Node) -> dict[tuple[int, int], tuple[float, float]]:
    """The milliseconds of CPU time and the wake-ups, by node and PID."""
    before = _helpers(*nodes)
    time.sleep(seconds)
    return {
        key: ((after.cpu_ms - before[key].cpu_ms) / seconds, (after.wake_ups - before[key].wake_ups) / seconds)
        for key, after in _helpers(*nodes).items()
        if key in before
    }


def one_round(daemon: Path, chosen: list[str], seconds: float) -> Figures:
    """All figures of one new cluster."""
    with Cluster(2, start_daemon=False) as cluster:
        home, host = cluster.nodes.values()
        yield "daemon's start: CPU, ms", start_ms([home, host], daemon)
        wait_for_map(home, 2)
        if "pool" in chosen:
            yield from beside_a_pool(home, seconds)
        if names := [name for name in JOBS if name in chosen]:
            yield from waiting_jobs(home, host, names, seconds)


def main() -> int:
    """Print the table."""
    parts = ["start", "pool", *JOBS]
    parser = argparse.ArgumentParser(prog="python -m bench.fixed_costs", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=float, default=20.0, help="of each measurement (default: 20)")
    parser.add_argument("--only", action="append", choices=parts, help="the start is always measured")
    parser.add_argument("--against", type=Path, metavar="OMDISCD", help="the daemon of another installation")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.against and not os.access(options.against, os.X_OK):
        parser.error(f"{options.against} is not a program")
    if os.geteuid() != 0:
        parser.error("this needs root")
    daemons = {"this": Path(sys.executable).parent / "omdiscd"}
    daemons |= {"other": options.against.absolute()} if options.against else {}
    found: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(options.rounds):
        for column, daemon in daemons.items():
            for row, figure in one_round(daemon, options.only or parts, options.seconds):
                found[row][column].append(figure)
    rows = [[row, *(f"{statistics.median(one):.1f}" for one in columns.values())] for row, columns in found.items()]
    print(markdown_table(("", *daemons), rows))
    print(f"Load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores.", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
