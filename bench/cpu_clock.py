"""How well loops on a CPU clock spread: their time goes to system calls, but to none that home must serve.

    python bench/cpu_clock.py [--jobs N] [--work CPU_SECONDS] [--rounds N]

The jobs start on the first of two nodes with one core each. The ideal is half of their CPU time. Each round has a new
cluster, whose balancer knows nothing of the program. Needs root and two idle cores.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.spread_jobs import PYTHON, Bench, one_core_each
from omlab.cluster import Cluster
from omlab.node_root import ORDINARY_USER

LOOP = "import sys, time\nwhile time.process_time() < float(sys.argv[1]): pass"


def makespan_s(jobs: int, work_s: float) -> float:
    """Run the jobs under the balancer. Raises if one of them fails."""
    with Cluster(2, quota_percent=100, cores=one_core_each(2)) as cluster:
        Bench(cluster, [1, 1], 100)
        script = f'seq {jobs} | xargs -P {jobs} -I JOB {PYTHON} -c "$0" {work_s}'
        began = time.monotonic()
        cluster.nodes[1].run(["sh", "-c", script, LOOP], user=ORDINARY_USER, timeout_s=1800, directory="/tmp")
        return time.monotonic() - began


def main() -> int:
    """Print one line per round."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--jobs", type=int, default=8, help="how many loops (8)")
    parser.add_argument("--work", type=float, default=5.0, help="CPU seconds of each (5)")
    parser.add_argument("--rounds", type=int, default=3, help="how often to measure (3)")
    options = parser.parse_args()
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2:
        print("bench/cpu_clock.py needs root and two cores.", file=sys.stderr)
        return 3
    ideal_s = options.jobs * options.work / 2
    for _ in range(options.rounds):
        took_s = makespan_s(options.jobs, options.work)
        print(f"{options.jobs} loops of {options.work:g} s: {took_s:.1f} s, {took_s / ideal_s:.2f} times the ideal")
    return 0


if __name__ == "__main__":
    sys.exit(main())
