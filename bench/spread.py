"""How well real jobs that all start on one node spread over a small cluster by themselves.

    python -m bench.spread [--quota PERCENT] [--work CPU_SECONDS] [--only equal|speeds|stream|memory] [--write]
    python -m bench.spread --only programs [--quota PERCENT] [--program NAME]... [--rounds N]

Scenarios:
    equal   12 CPU-bound jobs on one of 4 equal nodes
    speeds  8 such jobs on the first of 3 nodes with CPU shares 1:1:2
    stream  short and long jobs that arrive one after another
    memory  one job that outgrows the memory of its node
    programs  (only on request) short scripts with a child, and compilers that lock or map a file, on 1 and on 3 nodes

The methods compared are round-robin placement at start (the ideal for equal jobs, measured on the same machine), no
balancing (`mosctl stay`), automatic balancing and, with --ways, round-robin `migrate` commands. Every job's output is
verified. --write updates the table in docs/dev/measurements.md. Needs root.
"""

import argparse
import os
import sys
from random import Random

from bench.page import write_table
from bench.spread_jobs import PYTHON, Bench, Job, Outcome, one_core_each, round_s
from bench.spread_programs import WORKLOADS, run_programs
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node_root import ORDINARY_USER

LABELS = {
    "even": "placed round-robin at start",
    "none": "no balancing",
    "by hand": "moved in turn by hand",
    "automatic": "automatic",
}
SHARES = {"equal": [1, 1, 1, 1], "speeds": [1, 1, 2], "stream": [1, 1, 1, 1]}
WAYS = {
    "equal": ["even", "automatic", "automatic", "automatic"],
    "speeds": ["even", "automatic"],
    "stream": ["even", "none", "automatic"],
}
STREAM_JOBS, STREAM_LOAD, LONG_SHARE, SHORT_OF_LONG = 24, 0.7, 0.25, 16
LIMIT_BYTES, GROWN_BYTES, STEP_BYTES = 300 << 20, 450 << 20, 10 << 20
GROWING = f"""\
import time
blocks = []
while len(blocks) * {STEP_BYTES} < {GROWN_BYTES}:
    blocks.append(bytearray({STEP_BYTES}))
    blocks[-1][::4096] = b"x" * len(blocks[-1][::4096])
    until = time.monotonic() + 0.3
    while time.monotonic() < until:
        pass
print(sum(block.count(b"x") for block in blocks))
"""


def jobs_of(scenario: str, work_s: float, quota: float) -> list[Job]:
    """Return the jobs of a scenario. The random sizes use a fixed seed."""
    rounds = max(1, round(work_s / round_s()))
    if scenario != "stream":
        return [Job(0.0, rounds)] * (12 if scenario == "equal" else 8)
    draw = Random(4)
    sizes = [rounds if draw.random() < LONG_SHARE else max(1, rounds // SHORT_OF_LONG) for _ in range(STREAM_JOBS)]
    every_s = sum(sizes) / len(sizes) * round_s() / (quota * len(SHARES[scenario]) * STREAM_LOAD)
    return [Job(number * every_s, size) for number, size in enumerate(sizes)]


def row(outcome: Outcome, first: Outcome) -> str:
    """Format one table row, with ratios relative to `first`."""
    settled = "" if outcome.settled_s is None else f"{outcome.settled_s:.1f} s"
    jain = "" if outcome.jain is None else f"{outcome.jain:.3f}"
    return (
        f"| {LABELS[outcome.way]} | {outcome.makespan_s:.1f} s | {outcome.makespan_s / first.makespan_s:.2f} | "
        f"{outcome.slowdown:.2f} | {outcome.slowdown / first.slowdown:.2f} | {settled} | {jain} | "
        f"{100 * outcome.idle_share:.0f} % | {outcome.moves} | {outcome.failed} | {outcome.load_average:.1f} |"
    )


def run_jobs(scenario: str, work_s: float, quota_percent: int, ways: list[str]) -> tuple[list[str], int]:
    """Run a scenario in each of `ways` on one cluster. Returns the rows, also printed, and the count of failed jobs."""
    shares = SHARES[scenario]
    jobs = jobs_of(scenario, work_s, quota_percent / 100)
    lines = [
        f"\n**{scenario}**: {len(jobs)} jobs on node 1 of {len(shares)}, shares {':'.join(map(str, shares))} of "
        f"{quota_percent} % of a core, up to {work_s:g} CPU seconds each\n",
        "| method | makespan | ratio | slowdown | ratio | settled after | Jain index | unused capacity "
        "| moves | wrong or lost | load average |",
        "|---" * 11 + "|",
    ]
    print("\n".join(lines), flush=True)
    outcomes: list[Outcome] = []
    with Cluster(len(shares), quota_percent=100, cores=one_core_each(len(shares))) as cluster:
        bench = Bench(cluster, shares, quota_percent)
        for way in ways:
            outcomes.append(bench.run(way, jobs))
            lines.append(row(outcomes[-1], outcomes[0]))
            print(lines[-1], flush=True)
    return lines, sum(outcome.failed for outcome in outcomes)


def run_memory() -> tuple[list[str], int]:
    """Run a job that needs 1.5 times its node's memory limit, with and without balancing."""
    said = {}
    with Cluster(2, quota_percent=100, cores=one_core_each(2)) as cluster:
        Bench(cluster, [1, 1], 50)
        limits = [group / "node1" / "memory.limit_in_bytes" for group in cgroups.lab_groups(cluster.name)]
        limits += [group / "node1" / "memory.max" for group in cgroups.lab_groups(cluster.name)]
        limit = next((path for path in limits if path.exists()), None)
        if limit is None:
            return ["\n**memory**: not run, since no cgroup here limits memory."], 0
        limit.write_text(str(LIMIT_BYTES))
        home = cluster.nodes[1]
        for way, word in (("no balancing", "stay"), ("automatic", "nostay")):
            home.run(["mosctl", word])
            done = home.run([PYTHON, "-c", GROWING], user=ORDINARY_USER, check=False, timeout_s=600, directory="/tmp")
            right = done.stdout.strip() == str(GROWN_BYTES // 4096)
            said[way] = "ended well" if right else f"was killed (status {done.returncode})"
    line = f"a job that grows to {GROWN_BYTES >> 20} MB on a node of {LIMIT_BYTES >> 20} MB "
    told = "; ".join(f"{way}: it {what}" for way, what in said.items())
    lines = [f"\n**memory**: {line}and an empty one beside it. {told[0].upper()}{told[1:]}."]
    print(lines[0], flush=True)
    return lines, int(said["automatic"] != "ended well")


def main() -> int:
    """Run the selected scenarios. The exit status is 1 if a job was lost or gave a wrong result."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--quota", type=int, default=40, help="CPU of a share in percent of a core (40)")
    parser.add_argument("--work", type=float, default=10.0, help="CPU seconds of a job (10, as in omsim's burst)")
    parser.add_argument("--only", choices=[*SHARES, "memory", "programs"])
    parser.add_argument("--program", action="append", choices=WORKLOADS, help="of the scenario programs (all)")
    parser.add_argument("--rounds", type=int, default=3, help="of the scenario programs (3)")
    parser.add_argument("--ways", help="some of: " + ", ".join(LABELS))
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    if os.geteuid() != 0:
        print("bench/spread.py needs root: it makes namespaces and migrates processes.", file=sys.stderr)
        return 3
    lines: list[str] = []
    failed = 0
    for scenario in [options.only] if options.only else [*SHARES, "memory"]:
        if scenario == "memory":
            found, wrong = run_memory()
        elif scenario == "programs":
            found, wrong = run_programs(options.quota, options.program or [*WORKLOADS], options.rounds)
        else:
            ways = options.ways.split(",") if options.ways else WAYS[scenario]
            found, wrong = run_jobs(scenario, options.work, options.quota, ways)
        lines += found
        failed += wrong
    if options.write:
        write_table("python -m bench.spread --write", "\n".join(lines))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
