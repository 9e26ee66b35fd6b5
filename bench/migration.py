"""Migration in all three directions, beside what an administrator does by hand between the same virtual nodes.

    python -m bench.migration [--sizes 16,1024,4096] [--hot 8,all] [--rates 0,1000] [--rounds N] [--json] [--write]

"by hand" is `criu dump` to a page server on the other node, then `criu restore` there. It uses plain TCP, the page
server is already listening, the small images are copied locally, and no deputy stays at home. "out", "on" and "back"
send the same request as `migrate`.

The process keeps writing to the `hot` megabytes of its memory. Its *standstill* is the longest time between two
readings of its own clock. The *total* ends when it runs at the target and has all its pages. *Sent* is what the source
node has sent, and *peak* the most memory that either node has used for the move, the process's own included; both are
multiples of the process's memory. The methods alternate, and the figures are medians. Needs root.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import asdict, astuple, dataclass
from functools import partial
from pathlib import Path

from bench.page import markdown_table, publish
from migrated.criu.locate import find_criu
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths

PYTHON = "/usr/bin/python3"
IMAGES, PAGE_PORT, GAP_FILE = "/dev/shm/by-hand", 7000, "/tmp/longest-gap"
BY_HAND = "by hand"
TOUR = (("out", 1, 2), ("on", 2, 3), ("back", 3, 1))
TIMEOUT_S = 600.0
_PIDS = itertools.cycle(range(10_000, 30_000, 100))
"""Plain CRIU needs the PID to be free on the other node, so each process gets a new high PID."""
JOB = f"""\
import os, signal, sys, time
os.setsid() if os.getpid() != os.getsid(0) else None
size, hot = (int(word) << 20 for word in sys.argv[1:])
megabyte, held = os.urandom(1 << 20), bytearray(size)
for at in range(0, size, 1 << 20):
    held[at:at + (1 << 20)] = megabyte
asked = []
signal.signal(signal.SIGUSR1, lambda *_: asked.append(True))
os.write(1, b"ready\\n")
null = os.open("/dev/null", os.O_RDWR)
os.dup2(null, 1)
os.close(null)
longest, last = 0.0, time.time()
while True:
    for at in range(0, hot, 1 << 20):
        held[at:at + (1 << 20):4096] = megabyte[:256]
        longest, last = max(longest, (now := time.time()) - last), now
        if asked and asked.pop():
            with open("{GAP_FILE}.new", "w") as answer:
                answer.write(str(longest))
            os.rename("{GAP_FILE}.new", "{GAP_FILE}")
            longest, last = 0.0, time.time()
    time.sleep(0.001)
"""


@dataclass
class Move:
    """The cost of one move. `sent` and `peak` are multiples of the process's memory."""

    standstill_ms: float
    total_ms: float
    cpu_s: float
    sent: float
    peak: float


class Meter:
    """Measures moves by the cgroup and network counters of the nodes. Create it while they are idle."""

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = cluster.nodes
        self._groups = cgroups.lab_groups(cluster.name)
        self._idle_bytes = {
            number: self._read(number, "memory.usage_in_bytes", "memory.current") for number in cluster.nodes
        }

    def measure(self, move: Callable[[], None], source: int, target: int, memory_bytes: int) -> Move:
        """Measure `move`. The caller fills in the standstill."""
        for number, group in itertools.product((source, target), self._groups):
            with contextlib.suppress(FileNotFoundError):  # version 2 keeps the peak of the whole run
                with (group / f"node{number}/memory.max_usage_in_bytes").open("r+") as peak:
                    peak.write("0")
        cpu_s, sent_bytes, began = self._cpu_s(), self._sent_bytes(source), time.monotonic()
        move()
        total_ms = (time.monotonic() - began) * 1e3
        peak_bytes = max(
            self._read(number, "memory.max_usage_in_bytes", "memory.peak") - self._idle_bytes[number]
            for number in (source, target)
        )
        sent = (self._sent_bytes(source) - sent_bytes) / memory_bytes
        return Move(0.0, total_ms, self._cpu_s() - cpu_s, sent, peak_bytes / memory_bytes)

    def _files(self, node: int, *names: str) -> list[Path]:
        paths = (group / f"node{node}" / name for name in names for group in self._groups)
        return [path for path in paths if path.exists()]

    def _read(self, node: int, *names: str) -> int:
        return int(self._files(node, *names)[0].read_text())

    def _cpu_s(self) -> float:
        if self._files(1, "cpuacct.usage"):
            return sum(self._read(node, "cpuacct.usage") for node in self._nodes) / 1e9
        stats = [file.read_text().split() for node in self._nodes for file in self._files(node, "cpu.stat")]
        return sum(int(stat[stat.index("usage_usec") + 1]) for stat in stats if "usage_usec" in stat) / 1e6

    def _sent_bytes(self, node: int) -> int:
        lines = Path(f"/proc/{self._nodes[node].init_pid}/net/dev").read_text().splitlines()
        return sum(int(line.split()[9]) for line in lines if line.strip().startswith("eth1:"))


@contextlib.contextmanager
def job(node: Node, megabytes: int, hot: int) -> Iterator[tuple[NodeProcess, int]]:
    """Start the process, and yield it with its resident bytes."""
    node.run(["/bin/sh", "-c", f"echo {next(_PIDS)} > /proc/sys/kernel/ns_last_pid"])
    with node.popen([PYTHON, "-c", JOB, str(megabytes), str(hot)], stdout=PIPE, directory="/") as process:
        assert process.stdout is not None
        if process.stdout.read(6) != b"ready\n":
            raise RuntimeError("the process did not start")
        process.stdout.close()
        process.stdout = None
        yield process, int(Path(f"/proc/{process.host_pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def longest_gap_ms(node: Node, pid: int) -> float:
    """Ask the process, whose files are those of `node`, for its longest standstill since it was last asked."""
    answer = node.path_of(GAP_FILE)
    answer.unlink(missing_ok=True)
    node.run(["/bin/sh", "-c", f"kill -USR1 {pid}"])
    return float(node.wait_for(answer.read_text, "the answer of the process")) * 1e3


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


def migrate(cluster: Cluster, pid: int, target: int) -> None:
    """Move the process."""
    paths = Paths(run_dir=cluster.nodes[1].path_of("/run/openmosix"))
    request("migrate", {"pid": pid, "to": target}, timeout_s=TIMEOUT_S, paths=paths)


def compare(cluster: Cluster, meter: Meter, megabytes: int, hot: int, rounds: int) -> dict[str, Move]:
    """Return the medians of `rounds` moves with plain CRIU and of `rounds` tours with openMosix, by method."""
    home, host = cluster.nodes[1], cluster.nodes[2]
    moves: dict[str, list[Move]] = defaultdict(list)
    for _ in range(rounds):
        with job(home, megabytes, hot) as (process, memory_bytes):
            move_by_hand = by_hand(cluster, process)
            longest_gap_ms(home, process.pid)
            moves[BY_HAND].append(move := meter.measure(move_by_hand, 1, 2, memory_bytes))
            move.standstill_ms = longest_gap_ms(host, process.pid)
            host.run(["/bin/sh", "-c", f"kill -9 {process.pid}"])
            host.wait_for(lambda pid=process.pid: not host.path_of(f"/proc/{pid}").exists(), "the end of the process")
        shutil.rmtree(host.path_of(IMAGES))
        with job(home, megabytes, hot) as (process, memory_bytes):
            for name, source, target in TOUR:
                longest_gap_ms(home, process.pid)
                move = meter.measure(partial(migrate, cluster, process.pid, target), source, target, memory_bytes)
                move.standstill_ms = longest_gap_ms(home, process.pid)
                moves[name].append(move)
                wait_for_no_guest(cluster.nodes[source])
    return {
        name: Move(*map(statistics.median, zip(*map(astuple, found), strict=True))) for name, found in moves.items()
    }


def wait_for_no_guest(node: Node) -> None:
    """Wait until the node has freed the memory of its last guest."""
    node.wait_for(lambda: not list(node.path_of("/run/openmosix/guests").glob("*/guest.json")), "the end of its guest")


def acquaint(cluster: Cluster) -> None:
    """Take a process on a tour, so that no measured move is a node's first."""
    with job(cluster.nodes[1], 1, 1) as (process, _):
        for _, _, target in TOUR:
            migrate(cluster, process.pid, target)
    for node in cluster.nodes.values():
        wait_for_no_guest(node)


def table(cases: dict[str, dict[str, Move]]) -> str:
    """A row for each case and method.  A ratio divides the column before it by that of the move by hand."""
    heads = "case", "move", "standstill, ms", "ratio", "total, ms", "ratio", "CPU, s", "sent", "peak"
    rows = []
    for case, moves in cases.items():
        base = moves[BY_HAND]
        for name, move in moves.items():
            standstill = f"{move.standstill_ms:.0f}", f"{move.standstill_ms / base.standstill_ms:.2f}"
            total = f"{move.total_ms:.0f}", f"{move.total_ms / base.total_ms:.2f}"
            rows.append(
                [case, name, *standstill, *total, *(f"{one:.2f}" for one in (move.cpu_s, move.sent, move.peak))]
            )
    return markdown_table(heads, rows)


def _numbers(text: str) -> list[int]:
    return [sys.maxsize if word == "all" else int(word) for word in text.split(",")]


def main() -> int:
    """Benchmark each case with both methods, and print the results and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--sizes", type=_numbers, default="16,1024,4096", help="megabytes of the process")
    parser.add_argument("--hot", type=_numbers, default="8,all", help="megabytes that it keeps writing")
    parser.add_argument("--rates", type=_numbers, default="0,1000", help="Mbit/s of the links; 0 for no limit")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    if min(*options.sizes, *options.hot, options.rounds, min(options.rates) + 1) < 1:
        parser.error("sizes, hot sizes and rounds must be at least 1, and rates at least 0")
    if os.geteuid() != 0:
        print("bench/migration.py needs root: it makes namespaces and migrates processes.", file=sys.stderr)
        return 3
    found = {}
    with Cluster(3) as cluster:
        home = cluster.nodes[1]
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])
        home.wait_for(lambda: len(json.loads(home.run(["showmap", "--json"]).stdout)["data"]["entries"]) == 3, "a map")
        acquaint(cluster)
        meter = Meter(cluster)
        print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
        for rate, hot, size in itertools.product(options.rates, options.hot, options.sizes):
            for node in cluster.nodes.values():
                node.limit_rate(rate)
            case = f"{size} MB, {min(hot, size)} hot, {f'{rate} Mbit/s' if rate else 'no limit'}"
            print(case, file=sys.stderr)
            found[case] = compare(cluster, meter, size, min(hot, size), options.rounds)
    publish("python -m bench.migration", table(found), writes=options.write)
    if options.json:
        print(json.dumps(found, default=asdict))
    return 0


if __name__ == "__main__":
    sys.exit(main())
