"""What one move of a small busy process costs each node, beside CRIU's dump and restore by hand.

    python -m bench.move_cost [--rounds N] [--only NAME] [--counts] [--write]

The jobs are awk in a loop and gcc's cc1 on a long file.  Each is the grandchild of a session leader, as under make or
xargs.  "ours" sends the request that `migrate` sends, and then ends the job with SIGTERM; the measurement lasts until
the last helper has exited.  The job belongs to an ordinary user and writes to a pipe.  "by hand" is `criu dump` and
`criu restore` of root's job, which writes to /dev/null; copying the images is not counted.

CPU time is that of a node's cgroup, without the job's own.  Memory is the peak increase in that cgroup, on the host
without the job's own.  The methods alternate, and the figures are medians.  Needs root, gcc and cgroup version 2.

--counts shows instead what each helper adds to a move: CPU time, wake-ups, system calls and page faults.  It needs
perf, which raises the times.  The rows of the job, its shells and omlab-init are no part of the move.
"""

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import astuple, dataclass
from pathlib import Path

from bench.counts.kernel_events import COLUMNS, counted
from bench.counts.meter import helpers_of
from bench.daemon_overhead import process_tree, wait_for_map
from bench.page import markdown_table, publish
from migrated.criu.locate import find_criu
from migrated.linux.procfs import innermost_id, status_fields
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_USER
from omlab.process import NULL, PIPE
from omprotocol.control import request
from omprotocol.paths import Paths

IMAGES, SOURCE = "/dev/shm/by-hand", "/dev/shm/long.c"
TIMEOUT_S = 120.0
AGE_S = 0.15
"""The CPU time that a job has used when it is moved."""
FIRST_PID, PID_STEP = 20_000, 50
"""Plain CRIU needs the PID to be free on the other node, so each job gets a new high PID."""
_FUNCTION = "int f{0}(int *a, int n) {{ int s = 0; while (n--) s += a[n] * {0} % (s | 1); return s; }}\n"
_POLL_S = 0.001
_LASTING = {"catcher", "mfs-client", "mfs-server"}
"""One of these that started during a move would be waited for as a helper of that move."""


@dataclass(frozen=True)
class Cost:
    """The cost of one move."""

    home_ms: float
    host_ms: float
    home_mb: float
    host_mb: float


class NodeMeter:
    """The CPU time and the peak memory of a node's cgroup, counted from the creation of this object."""

    def __init__(self, node: Node) -> None:
        self._groups = [group / f"node{node.number}" for group in cgroups.lab_groups(node.lab)]
        self.unified = unified_group(node)
        peak = self._file("memory.max_usage_in_bytes", "memory.peak")
        self._peak = peak.open("r+b", buffering=0)  # in version 2 a reset holds for this descriptor only
        self._peak.write(b"0")
        self._bytes = int(self._file("memory.usage_in_bytes", "memory.current").read_text())
        self._ms = group_cpu_ms(self.unified)

    def finish(self) -> tuple[float, float]:
        """Return the CPU time in milliseconds and the peak increase in MB."""
        with self._peak:
            peak = int(os.pread(self._peak.fileno(), 64, 0))
        return group_cpu_ms(self.unified) - self._ms, (peak - self._bytes) / 1e6

    def _file(self, *names: str) -> Path:
        return next(group / name for name in names for group in self._groups if (group / name).exists())


def unified_group(node: Node) -> Path:
    """The version 2 cgroup of a node."""
    groups = (group / f"node{node.number}" for group in cgroups.lab_groups(node.lab))
    return next(group for group in groups if (group / "cgroup.controllers").exists())


def group_cpu_ms(group: Path) -> float:
    """The CPU time of a version 2 cgroup."""
    words = (group / "cpu.stat").read_text().split()
    return int(words[words.index("usage_usec") + 1]) / 1e3


def process_cpu_ms(pid: int) -> float:
    """The CPU time of a single-threaded process."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


def anonymous_mb(pid: int) -> float:
    """The memory that a move of the process copies; 0 if it has ended."""
    try:
        return int(status_fields(pid)["RssAnon"].split()[0]) * 1024 / 1e6
    except OSError, KeyError:
        return 0.0


@contextlib.contextmanager
def started(node: Node, argv: list[str], first_pid: int, *, is_plain: bool) -> Iterator[int]:
    """Run a job until it is AGE_S old, and yield its PID outside the node.  `is_plain`: CRIU can move it unaided."""
    node.run(["/bin/sh", "-c", f"echo {first_pid} > /proc/sys/kernel/ns_last_pid"])
    shell = ["/bin/sh", "-c", '"$@"; exit', "sh"]
    user, output = (None, NULL) if is_plain else (ORDINARY_USER, PIPE)
    with node.popen([*shell, *shell, *argv], user=user, stdout=output, stderr=output, directory="/") as leader:
        job: int = node.wait_for(lambda: process_tree(leader.host_pid)[2], "the job")
        node.wait_for(lambda: process_cpu_ms(job) > AGE_S * 1e3, "the job to work")
        yield job


def by_hand(home: Node, host: Node, job: int) -> Cost:
    """Move `job` with plain CRIU, and kill both copies."""
    pid = str(innermost_id(job))
    criu, options = find_criu().command(), ["-D", IMAGES, "--shell-job", "--leave-stopped"]
    home.path_of(IMAGES).mkdir()
    job_ms, meter = process_cpu_ms(job), NodeMeter(home)
    home.run([*criu, "dump", "-t", pid, *options], timeout_s=TIMEOUT_S)
    job_ms, job_mb = process_cpu_ms(job) - job_ms, anonymous_mb(job)
    home_ms, home_mb = meter.finish()
    os.kill(job, signal.SIGKILL)
    shutil.copytree(home.path_of(IMAGES), host.path_of(IMAGES))
    shutil.rmtree(home.path_of(IMAGES))
    meter = NodeMeter(host)
    host.run([*criu, "restore", "-d", *options], timeout_s=TIMEOUT_S)
    host_ms, host_mb = meter.finish()
    host.run(["/bin/sh", "-c", f"kill -9 {pid}; rm -r {IMAGES}"])
    return Cost(home_ms - job_ms, host_ms, home_mb, host_mb - job_mb)


def ours(home: Node, host: Node, job: int) -> Cost:
    """Move `job`, end it, and wait until both nodes have cleaned up."""
    order = {"pid": innermost_id(job), "to": host.number}
    before = {node: set(node.processes()) for node in (home, host)}
    job_ms, at_home, at_host = process_cpu_ms(job), NodeMeter(home), NodeMeter(host)
    request("migrate", order, timeout_s=TIMEOUT_S, paths=Paths(run_dir=home.path_of("/run/openmosix")))
    job_ms = process_cpu_ms(job) - job_ms
    (body,) = at_host.unified.rglob("openmosix-guest-*")  # it enters this group when it has been restored
    body_ms, end_s = group_cpu_ms(body), time.monotonic() + TIMEOUT_S
    body_pid = int((body / "cgroup.procs").read_text())
    job_mb = anonymous_mb(body_pid)
    os.kill(job, signal.SIGTERM)
    with contextlib.suppress(OSError):  # the group is removed some milliseconds after the body has ended
        while time.monotonic() < end_s:
            body_ms, job_mb = group_cpu_ms(body), max(job_mb, anonymous_mb(body_pid))
            time.sleep(_POLL_S)
    for node, known in before.items():
        node.wait_for(lambda node=node, known=known: known.issuperset(node.processes()), "the helpers to exit")
    time.sleep(0.1)  # the daemons clean up after them
    (home_ms, home_mb), (host_ms, host_mb) = at_home.finish(), at_host.finish()
    return Cost(home_ms - job_ms, host_ms - body_ms, home_mb, host_mb - job_mb)


def jobs() -> dict[str, list[str]]:
    """The command of each job."""
    cc1 = subprocess.run(["gcc", "-print-prog-name=cc1"], capture_output=True, text=True, check=True).stdout.strip()
    return {"awk": ["awk", "BEGIN { while (1) n++ }"], "cc1": [cc1, "-quiet", "-O3", SOURCE, "-o", "-"]}


def measure(cluster: Cluster, chosen: dict[str, list[str]], rounds: int) -> dict[tuple[str, str], list[Cost]]:
    """All costs, by job and method.  An extra first round fills the caches and is not counted."""
    home, host = cluster.nodes[1], cluster.nodes[2]
    methods: dict[str, Callable[[Node, Node, int], Cost]] = {"by hand": by_hand, "ours": ours}
    costs: dict[tuple[str, str], list[Cost]] = defaultdict(list)
    pids = iter(range(FIRST_PID, 1 << 15, PID_STEP))
    for _ in range(1 + rounds):
        for name, argv in chosen.items():
            for method, move in methods.items():
                with started(home, argv, next(pids), is_plain=move is by_hand) as job:
                    costs[name, method].append(move(home, host, job))
    return {key: found[1:] for key, found in costs.items()}


def print_counts(cluster: Cluster, argv: list[str], rounds: int) -> None:
    """Print the means of a move by process name.  An extra first move fills the caches and is not counted."""
    home, host = cluster.nodes[1], cluster.nodes[2]

    def move() -> None:
        with started(home, argv, FIRST_PID, is_plain=False) as job:
            ours(home, host, job)

    move()
    with counted(unified_group(home)) as at_home, counted(unified_group(host)) as at_host:
        for _ in range(rounds):
            move()
    for side, table in (("at home", at_home), ("on the host", at_host)):
        print(f"\n| {Path(argv[0]).name}, {side} | {' | '.join(COLUMNS.values())} |\n{'|---' * (1 + len(COLUMNS))}|")
        for name, events in sorted(table.items(), key=lambda row: -row[1]["cpu-clock"]):
            print(f"| {name} | {' | '.join(f'{events[event] / rounds:.0f}' for event in COLUMNS)} |")


def prepare(cluster: Cluster) -> None:
    """Turn the balancer off, install the source file, and wait until the nodes have finished starting."""
    for node in cluster.nodes.values():
        node.run(["mosctl", "stay"])
        node.path_of(SOURCE).write_text("".join(map(_FUNCTION.format, range(3000))))
    for node in cluster.nodes.values():
        wait_for_map(node, len(cluster.nodes))
        node.wait_for(lambda node=node: {one.name for one in helpers_of(node).values()} >= _LASTING, "its helpers")


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.move_cost", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=15, help="1 to 50 (default: 15)")
    parser.add_argument("--only", choices=("awk", "cc1"), help="one job only")
    parser.add_argument("--counts", action="store_true", help="count by helper, with perf")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/benchmarks.md")
    options = parser.parse_args()
    if options.counts and not shutil.which("perf"):
        parser.error("--counts needs perf: apt-get install linux-perf")
    if not 1 <= options.rounds <= 50:
        parser.error("--rounds must be from 1 to 50")
    if os.geteuid() != 0 or not shutil.which("gcc") or all(one.version != 2 for one in cgroups.hierarchies()):
        parser.error("this needs root, gcc, and cgroup version 2 (alone or beside version 1)")
    chosen = {name: argv for name, argv in jobs().items() if options.only in (None, name)}
    with Cluster(2) as cluster:
        prepare(cluster)
        if options.counts:
            for argv in chosen.values():
                print_counts(cluster, argv, options.rounds)
            return 0
        costs = measure(cluster, chosen, options.rounds)
    heads = "job", "method", "CPU at home, ms", "CPU on the host, ms", "memory at home, MB", "memory on the host, MB"
    rows = [
        [*key, *(f"{statistics.median(column):.0f}" for column in zip(*map(astuple, found), strict=True))]
        for key, found in costs.items()
    ]
    publish(parser.prog, markdown_table(heads, rows), writes=options.write)
    print(f"Load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores.", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
