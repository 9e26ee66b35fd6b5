"""What recovery points cost a job: the share of its time in which it runs, with them and without.

    python -m bench.points [--rounds N] [--seconds N] [--sizes MIB,...]

The job (`bench/points_job.py`) is away on a node with one core, with default settings.  It counts each gap of over 5 ms
in its own clock readings as a standstill.  The rounds are interleaved, and the table shows medians.  Needs root and two
idle cores.
"""

import argparse
import os
import statistics
from pathlib import Path

from bench import points_job
from bench.spread_jobs import PYTHON
from bench.tax import two_nodes
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE

_PROGRAM = "/tmp/points_job.py"


def running_share(home: Node, size_mib: int, seconds: float, *, has_points: bool) -> float:
    """Run the job once.  Raises RuntimeError if it fails."""
    argv = ["mosrun", *([] if has_points else ["--no-recovery"]), PYTHON, _PROGRAM, str(size_mib), str(seconds)]
    with home.popen(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, stdin=PIPE, stdout=PIPE) as job:
        job.stdout.readline()
        home.run(["migrate", str(job.pid), "2"])
        output, _ = job.communicate(b"\n", timeout_s=seconds + 60)
    if job.returncode:
        raise RuntimeError(f"the job has ended with status {job.returncode}:\n{home.log()}")
    return float(output.split()[-1])


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.points", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=float, default=30.0, help="of each run (default: 30)")
    parser.add_argument("--sizes", type=lambda text: [int(one) for one in text.split(",")], default=[8, 64])
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0 or min(options.sizes) < 1:
        parser.error("--rounds and --sizes must be at least 1, and --seconds above 0")
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2:
        parser.error("this needs root and two cores")
    print("| memory | runs without points | with points | cost |\n|---|---|---|---|")
    with two_nodes(None) as cluster:
        home = cluster.nodes[1]
        home.path_of(_PROGRAM).write_bytes(Path(points_job.__file__).read_bytes())
        for size_mib in options.sizes:
            shares: dict[bool, list[float]] = {False: [], True: []}
            for number in range(options.rounds):
                for has_points in reversed(shares) if number % 2 else shares:
                    shares[has_points].append(running_share(home, size_mib, options.seconds, has_points=has_points))
            without, with_points = map(statistics.median, shares.values())
            print(f"| {size_mib} MiB | {without:.1%} | {with_points:.1%} | {1 - with_points / without:.1%} |")


if __name__ == "__main__":
    main()
