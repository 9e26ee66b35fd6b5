"""What a second node gives to a batch of short jobs, as a share of what a second core gives.

    python -m bench.short_jobs [--seconds N] [--jobs N] [--rounds N] [--write]

`xargs` runs a program that computes for a fixed CPU time, so the machine's drift hardly affects the result.  Each round
has a new cluster, whose balancer does not know the program in the first batch.  Needs root, gcc and two idle cores.
"""

import argparse
import contextlib
import statistics
import sys

from bench import rig
from bench.own_work import Timed, start_accounting, timed
from bench.page import markdown_table, median_and_range, publish
from bench.spread_jobs import one_core_each

_BATCHES = ("first", "repeated")
_JOB_C = b"""
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

int main(int count, char **arguments) {
    while (clock() < atof(arguments[1]) * CLOCKS_PER_SEC)
        for (volatile int step = 0; step < 1000000; step++) {}
    puts(arguments[2]);
}
"""


def run_batches(cores: list[str], batches: int, options: argparse.Namespace) -> list[Timed]:
    """Run batches on new nodes with these cores.  A single node runs without openMosix.  Raises if a job fails."""
    is_ours = len(cores) > 1
    with rig.nodes_on(cores, different_usr=is_ours and not options.same_usr) as cluster:
        nodes = list(cluster.nodes.values())
        rig.shell(nodes[0], "gcc -O1 -xc - -o job", _JOB_C)
        for node in nodes:
            start_accounting(node)
        if options.gigabit:
            rig.use_gigabit_links(cluster)
        command = f"seq {options.jobs} | xargs -n1 -P4 ./job {options.seconds} | sort -n"
        with rig.daemons(cluster, options.config or "") if is_ours else contextlib.nullcontext():
            return [timed(nodes, command, ["job"]) for _ in range(batches)]


def _row(batch: str, runs: tuple[Timed, ...], limits: list[Timed]) -> list[str]:
    shares = [limit.seconds / run.seconds for run, limit in zip(runs, limits, strict=True)]
    spread = median_and_range(shares)
    return [batch, str(len(runs)), spread, f"{100 * statistics.median(run.share_away for run in runs):.0f} %"]


def main() -> int:
    """Print the table.  The exit status is 1 if the batches gave different output."""
    parser = argparse.ArgumentParser(prog="python -m bench.short_jobs", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=0.6, help="CPU time of a job (default: 0.6)")
    parser.add_argument("--jobs", type=int, default=50, help="default: 50")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    rig.add_cluster_options(parser)
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    if min(options.rounds, options.jobs) < 1 or not options.seconds > 0:
        parser.error("--rounds and --jobs must be at least 1, and --seconds above 0")
    rig.require(parser, ["gcc"])
    cores, rounds, limits = one_core_each(2), [], []
    for _ in range(options.rounds):
        rounds.append(run_batches(cores, len(_BATCHES), options))
        limits += run_batches([",".join(cores)], 1, options)
    if any(run.output != limits[0].output for runs in rounds for run in runs):
        print("The batches gave different output.", file=sys.stderr)
        return 1
    rows = (_row(batch, runs, limits) for batch, runs in zip(_BATCHES, zip(*rounds, strict=True), strict=True))
    heads = ["batch", "rounds", "share of the limit", "on the host"]
    publish(parser.prog, markdown_table(heads, rows), writes=options.write)
    return 0


if __name__ == "__main__":
    sys.exit(main())
