"""What a process pays for being away: pipes, file writes, TCP round trips, new files and starting a program.

    python -m bench.tax [--rounds N] [--scale FACTOR] [--rate MBIT] [--write]

The same process (`bench/tax_job.py`) runs at home and away.  Each node has one core.  The rounds are interleaved, every
result is checked, and the table shows medians.  The CPU time is that of all processes on both nodes, and other load on
the machine changes it less than the elapsed time.  Needs root and two idle cores.
"""

import argparse
import contextlib
import os
import statistics
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bench import tax_job
from bench.page import markdown_table, publish
from bench.rig import used_cpu_s
from bench.spread_jobs import PYTHON, Bench, one_core_each
from omlab.cluster import Cluster
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE, NodeProcess

HOME, AWAY = "at home", "away"
_PROGRAM, _ERRORS = "/tmp/tax_job.py", "/tmp/tax_job.errors"


@dataclass(frozen=True)
class Measure:
    """`count` times a method of `tax_job.Job`.  If each moves `size_bytes`, the table shows a throughput."""

    name: str
    operation: str
    count: int
    size_bytes: int = 0


MEASURES = (
    Measure("write to a pipe", "write_pipe", 2048, tax_job.PIPE_BLOCK_BYTES),
    Measure("read from a pipe", "read_pipe", 2048, tax_job.PIPE_BLOCK_BYTES),
    Measure("write a file", "write_file", 128, tax_job.FILE_BLOCK_BYTES),
    Measure("TCP round trip", "round_trip", 2000),
    Measure("create and unlink", "create_and_unlink", 1000),
    Measure("start /bin/true", "start_true", 300),
)


@dataclass(frozen=True)
class Cost:
    """The seconds that one operation takes."""

    elapsed_s: float
    cpu_s: float


class Job:
    """A running `tax_job` whose home is node 1 of `cluster`."""

    def __init__(self, cluster: Cluster, process: NodeProcess) -> None:
        self._cluster, self._home, self.process = cluster, cluster.nodes[1], process
        self._answer()

    def run(self, measure: Measure, count: int) -> Cost:
        """Raises RuntimeError or ValueError if the result is wrong."""
        before_s = used_cpu_s(self._cluster)
        self.process.stdin.write(f"{measure.operation} {count}\n".encode())
        elapsed_s = float(self._answer())
        cost = Cost(elapsed_s / count, (used_cpu_s(self._cluster) - before_s) / count)
        if measure.operation == "write_file":
            written = self._home.path_of(f"{ORDINARY_HOME}/{tax_job.WRITTEN}")
            with written.open("rb") as file:
                tax_job.check_blocks(file, count, measure.size_bytes)
            written.unlink()
        if left := os.listdir(self._home.path_of(ORDINARY_HOME)):
            raise ValueError(f"{left[0]} was not removed")
        return cost

    def _answer(self) -> bytes:
        if not (line := self.process.stdout.readline()):
            raise RuntimeError(f"the job has ended:\n{self._home.path_of(_ERRORS).read_text()}")
        return line


@contextlib.contextmanager
def started(cluster: Cluster, *, is_away: bool) -> Iterator[Job]:
    """A new job.  Raises RuntimeError if it has moved by itself in the end."""
    home = cluster.nodes[1]
    streams = {"stdin": PIPE, "stdout": PIPE, "stderr": _ERRORS}
    with home.popen([PYTHON, _PROGRAM], user=ORDINARY_USER, directory=ORDINARY_HOME, **streams) as process:
        job = Job(cluster, process)
        if is_away:
            home.run(["migrate", str(process.pid), "2"])
        yield job
        where = home.run(["cat", f"/run/openmosix/hpc/pid/{process.pid}/where"]).stdout.strip()
        if where != ("2" if is_away else "0"):
            raise RuntimeError(f"the job has moved to node {where}:\n{cluster.logs()}")
        process.communicate()


@contextlib.contextmanager
def two_nodes(rate_mbit: float | None) -> Iterator[Cluster]:
    """Two nodes with one core each, which move nothing by themselves."""
    with Cluster(2, cores=one_core_each(2)) as cluster:
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])
        Bench(cluster, [1, 1], 100)  # waits until the nodes know each other, and have compared their /usr
        if rate_mbit is not None:
            cluster.nodes[2].limit_rate(rate_mbit)
        cluster.nodes[1].path_of(_PROGRAM).write_bytes(Path(tax_job.__file__).read_bytes())
        yield cluster


def measure_tax(rounds: int = 5, scale: float = 1.0, rate_mbit: float | None = None) -> str:
    """Run the benchmark and return its table.  Raises RuntimeError or ValueError for a wrong result."""
    costs: dict[Measure, dict[str, list[Cost]]] = {one: defaultdict(list) for one in MEASURES}
    with two_nodes(rate_mbit) as cluster:
        for number in range(rounds):
            print(f"round {number + 1} of {rounds}", file=sys.stderr)
            with started(cluster, is_away=False) as at_home, started(cluster, is_away=True) as away:
                jobs = {HOME: at_home, AWAY: away}
                for one in MEASURES:
                    for place in reversed(jobs) if number % 2 else jobs:
                        costs[one][place].append(jobs[place].run(one, max(1, round(one.count * scale))))
    heads = ["operation", HOME, AWAY, f"CPU {HOME}", f"CPU {AWAY}"]
    return markdown_table(heads, (_cells(one, found) for one, found in costs.items()))


def _cells(measure: Measure, costs: dict[str, list[Cost]]) -> list[str]:
    elapsed_s = [statistics.median(one.elapsed_s for one in costs[place]) for place in (HOME, AWAY)]
    cpu_s = [statistics.median(one.cpu_s for one in costs[place]) for place in (HOME, AWAY)]
    if size_mb := measure.size_bytes / 1e6:
        speeds, used = [f"{size_mb / s:.0f} MB/s" for s in elapsed_s], [f"{s * 1e3 / size_mb:.2f} ms/MB" for s in cpu_s]
    else:
        speeds, used = ([f"{s * 1e3:.3f} ms" for s in found] for found in (elapsed_s, cpu_s))
    return [measure.name, *speeds, *used]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.tax", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the amount of work (default: 1)")
    parser.add_argument("--rate", type=float, metavar="MBIT", help="limit the link between the nodes, such as 1000")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/benchmarks.md")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0 or (options.rate is not None and options.rate <= 0):
        parser.error("--rounds must be at least 1, and --scale and --rate above 0")
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2:
        parser.error("this needs root and two cores")
    publish(parser.prog, measure_tax(options.rounds, options.scale, options.rate), writes=options.write)


if __name__ == "__main__":
    main()
