"""A migration beside what an administrator does by hand, between the same two virtual nodes.

    python bench/migration.py [--sizes 16,64,512,2048] [--rounds N] [--json]

"by hand" is `criu dump` to a page server on the other node, then `criu restore` there. It uses plain TCP, the page
server is already listening, the small images are copied locally, and no deputy stays at home. "ours" sends the same
request as `migrate`, and ends when the process runs on the other node and the original has become the deputy.

The two methods alternate on processes of the same size, and the figures are medians. CPU time covers all processes of a
node, bytes are those sent by the home node, and memory is the peak increase in the home node's cgroup. The nodes have
already fingerprinted their directories, as they would have after any earlier migration. Needs root.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from migrated.criu.locate import find_criu
from migrated.mfs.dfsa.identical import fingerprints
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths

PYTHON = "/usr/bin/python3"
IMAGES, PAGE_PORT = "/dev/shm/by-hand", 7000
TIMEOUT_S = 300.0
FIRST_PID, PID_STEP = 20_000, 1000
"""Plain CRIU needs the PID to be free on the other node, so each round uses a new high PID."""
JOB = """\
import os, sys, time
os.setsid() if os.getpid() != os.getsid(0) else None
megabyte = os.urandom(1 << 20)
held = bytearray(int(sys.argv[1]) << 20)
for at in range(0, len(held), 1 << 20):
    held[at:at + (1 << 20)] = megabyte
os.write(1, b"ready\\n")
null = os.open("/dev/null", os.O_RDWR)
os.dup2(null, 1)
os.close(null)
while True:
    time.sleep(0.01)
"""


@dataclass
class Move:
    """The cost of one move. With plain CRIU the process is frozen for the whole move."""

    total_ms: float
    frozen_ms: float
    home_cpu_s: float
    host_cpu_s: float
    sent_bytes: int
    home_extra_bytes: int


class Meter:
    """Measures a move by the cgroup and network counters of the two nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self._home = cluster.nodes[1]
        self._groups = [group / f"node{number}" for group in cgroups.lab_groups(cluster.name) for number in (1, 2)]

    def measure(self, move: Callable[[], float | None]) -> Move:
        """Measure `move`, which returns the frozen time in milliseconds, or None if frozen throughout."""
        memory, cpu_s, sent = self._memory(), [self._cpu_s(node) for node in (1, 2)], self._sent_bytes()
        began = time.monotonic()
        frozen_ms = move()
        total_ms = (time.monotonic() - began) * 1e3
        return Move(
            total_ms=total_ms,
            frozen_ms=total_ms if frozen_ms is None else frozen_ms,
            home_cpu_s=self._cpu_s(1) - cpu_s[0],
            host_cpu_s=self._cpu_s(2) - cpu_s[1],
            sent_bytes=self._sent_bytes() - sent,
            home_extra_bytes=max(0, self._peak() - memory),
        )

    def _read(self, name: str, node: int) -> int | None:
        for group in self._groups:
            if group.name == f"node{node}" and (group / name).exists():
                return int((group / name).read_text().split()[0])
        return None

    def _cpu_s(self, node: int) -> float:
        if (used_ns := self._read("cpuacct.usage", node)) is not None:
            return used_ns / 1e9
        files = [group / "cpu.stat" for group in self._groups if group.name == f"node{node}"]
        stats = [file.read_text().split() for file in files if file.exists()]
        return sum(int(stat[stat.index("usage_usec") + 1]) for stat in stats if "usage_usec" in stat) / 1e6

    def _memory(self) -> int:
        """Return the home node's memory usage, and reset its peak counter where the kernel allows that."""
        for group in self._groups:
            if group.name == "node1" and (group / "memory.max_usage_in_bytes").exists():
                (group / "memory.max_usage_in_bytes").write_text("0")
        return self._read("memory.usage_in_bytes", 1) or self._read("memory.current", 1) or 0

    def _peak(self) -> int:
        return self._read("memory.max_usage_in_bytes", 1) or self._read("memory.peak", 1) or 0

    def _sent_bytes(self) -> int:
        lines = Path(f"/proc/{self._home.init_pid}/net/dev").read_text().splitlines()
        return sum(int(line.split()[9]) for line in lines if line.strip().startswith("eth1:"))


def start(node: Node, megabytes: int, number: int) -> NodeProcess:
    """Start a nearly idle process that holds `megabytes` of memory."""
    first = FIRST_PID + number * PID_STEP
    node.run(["/bin/sh", "-c", f"echo {first} > /proc/sys/kernel/ns_last_pid"])
    process = node.popen([PYTHON, "-c", JOB, str(megabytes)], stdout=PIPE, directory="/")
    assert process.stdout is not None
    if process.stdout.read(6) != b"ready\n":
        raise RuntimeError("the process did not start")
    process.stdout.close()
    process.stdout = None
    return process


def by_hand(cluster: Cluster, process: NodeProcess) -> Callable[[], None]:
    """Prepare a move with plain CRIU. The returned function performs it and leaves the process running on node 2."""
    home, host = cluster.nodes[1], cluster.nodes[2]
    criu = find_criu().command()
    for node in (home, host):
        shutil.rmtree(node.path_of(IMAGES), ignore_errors=True)
        node.path_of(IMAGES).mkdir()
    where = ["--address", host.address, "--port", str(PAGE_PORT)]
    server = host.popen([*criu, "page-server", "-D", IMAGES, *where])
    listening = f"{PAGE_PORT:04X} 00000000:0000 0A"
    host.wait_for(lambda: listening in Path(f"/proc/{host.init_pid}/net/tcp").read_text(), "the page server")

    def move() -> None:
        home.run([*criu, "dump", "-t", str(process.pid), "-D", IMAGES, "--page-server", *where], timeout_s=TIMEOUT_S)
        server.wait(TIMEOUT_S)
        for image in home.path_of(IMAGES).glob("*.img"):
            shutil.copy(image, host.path_of(IMAGES))
        host.run([*criu, "restore", "-D", IMAGES, "-d"], timeout_s=TIMEOUT_S)

    return move


def compare(cluster: Cluster, megabytes: int, rounds: int) -> tuple[Move, Move]:
    """Return the medians of `rounds` moves with plain CRIU and of `rounds` moves with openMosix."""
    home, host = cluster.nodes[1], cluster.nodes[2]
    meter = Meter(cluster)
    paths = Paths(run_dir=home.path_of("/run/openmosix"))
    hand, ours = [], []
    for number in range(rounds):
        with start(home, megabytes, number) as process:
            move_by_hand = by_hand(cluster, process)
            hand.append(meter.measure(move_by_hand))
            host.run(["/bin/kill", "-9", str(process.pid)])
        shutil.rmtree(host.path_of(IMAGES))
        with start(home, megabytes, number) as process:
            order = {"pid": process.pid, "to": 2}

            def migrate(order: dict[str, int] = order) -> float:
                return float(request("migrate", order, timeout_s=TIMEOUT_S, paths=paths)["frozen_ms"])

            ours.append(meter.measure(migrate))
    return median(hand), median(ours)


def acquaint(cluster: Cluster) -> None:
    """Migrate one process, which makes the nodes fingerprint their directories, and wait for the fingerprints."""
    home = cluster.nodes[1]
    with start(home, 1, 0) as process:
        home.run(["migrate", str(process.pid), "2"])
        for node in cluster.nodes.values():
            node.wait_for(lambda node=node: fingerprints(node.path_of("/run/openmosix")), "its fingerprints", TIMEOUT_S)


def median(moves: list[Move]) -> Move:
    """Return the median of each field."""
    return Move(**{name: statistics.median(asdict(move)[name] for move in moves) for name in asdict(moves[0])})


def show(megabytes: int, hand: Move, ours: Move) -> None:
    """Print the table's three lines for one process size."""
    for name, move in (("by hand", hand), ("ours", ours)):
        print(
            f"{megabytes:>5} MB  {name:<8}{move.total_ms:>9.0f}{move.frozen_ms:>10.0f}{move.home_cpu_s:>8.3f}"
            f"{move.host_cpu_s:>8.3f}"
            f"{move.sent_bytes / 1e6:>9.1f}{move.home_extra_bytes / 1e6:>9.1f}"
        )
    total, frozen, cpu = (
        ours.total_ms / hand.total_ms,
        ours.frozen_ms / hand.total_ms,
        (ours.home_cpu_s + ours.host_cpu_s) / (hand.home_cpu_s + hand.host_cpu_s),
    )
    print(f"          ratio   {total:>9.2f}{frozen:>10.2f}{cpu:>8.2f}", flush=True)


def main() -> int:
    """Benchmark each process size with both methods, and print the results and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--sizes", default="16,64,512,2048", help="megabytes of the processes")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if os.geteuid() != 0:
        print("bench/migration.py needs root: it makes namespaces and migrates processes.", file=sys.stderr)
        return 3
    found = {}
    with Cluster(2) as cluster:
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])
        home = cluster.nodes[1]
        home.wait_for(lambda: len(json.loads(home.run(["showmap", "--json"]).stdout)["data"]["entries"]) == 2, "a map")
        acquaint(cluster)
        print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
        print("                    total ms frozen ms CPU home s, host s MB sent  MB more at home")
        for megabytes in map(int, options.sizes.split(",")):
            hand, ours = compare(cluster, megabytes, options.rounds)
            show(megabytes, hand, ours)
            found[megabytes] = {"by hand": asdict(hand), "ours": asdict(ours)}
    if options.json:
        print(json.dumps(found))
    return 0


if __name__ == "__main__":
    sys.exit(main())
