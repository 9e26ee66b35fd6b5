"""Runs a set of jobs on a small virtual cluster for `bench/spread.py`.

Sets the nodes' CPU quotas, tracks where the jobs run, verifies their output and computes the metrics.
"""

import functools
import hashlib
import itertools
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from omlab import cgroups
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_USER
from omlab.process import NodeProcess
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.paths import Paths

PYTHON = "/usr/bin/python3"
HASHES_PER_ROUND = 20_000
PRECEDENCE = 50
SPEED = "15000"
LOOK_EVERY_S = 0.2
TIMEOUT_S = 1800.0
CODE = f"""\
import hashlib, sys
seed = b"spread"
for _ in range(int(sys.argv[2])):
    for _ in range({HASHES_PER_ROUND}):
        seed = hashlib.sha256(seed).digest()
print(sys.argv[1], seed.hex())
"""


@dataclass(frozen=True)
class Job:
    """One CPU-bound job: its start time in seconds and its length in rounds."""

    at_s: float
    rounds: int


@dataclass
class Outcome:
    """The metrics of one run. Times are in seconds since the first job started."""

    way: str
    makespan_s: float = 0.0
    slowdown: float = 0.0
    settled_s: float | None = None
    jain: float | None = None
    idle_share: float = 0.0
    moves: int = 0
    failed: int = 0
    load_average: float = 0.0


@dataclass
class _Run:
    job: Job
    home: int
    process: NodeProcess
    ended_s: float = 0.0


@dataclass
class _Sample:
    at_s: float
    counts: list[int]


class Bench:
    """A cluster in which each node has a given share of the CPU, and the ways to run jobs on it."""

    def __init__(self, cluster: Cluster, shares: list[int], quota_percent: int) -> None:
        self.cluster = cluster
        self.shares = shares
        self.quota = quota_percent / 100
        self._turn = 0
        self._paths = Paths(run_dir=cluster.nodes[1].path_of("/run/openmosix"))
        _set_shares(cluster, shares, quota_percent)
        for node in cluster.nodes.values():
            node.wait_for(lambda node=node: _nodes_in_map(node) == len(shares), "the map")
            # all nodes use the same CPU, whatever speed each measured at startup
            node.run(["mosctl", "setspeed", SPEED])

    def run(self, way: str, jobs: list[Job]) -> Outcome:
        """Run the jobs to completion. `way` is the placement: "even", "none", "by hand" or "automatic"."""
        for node in self.cluster.nodes.values():
            node.run(["mosctl", "nostay" if way == "automatic" else "stay"])
        self._turn += 1
        outcome = Outcome(way, load_average=os.getloadavg()[0])
        began = time.monotonic()
        runs: list[_Run] = []
        seen: list[_Sample] = []
        moves: dict[int, int] = {}
        movers: list[threading.Thread] = []

        def start(number: int) -> _Run:
            place = self._place(number, len(jobs))
            home = place if way == "even" else 1
            process = self._start(number, home, jobs[number].rounds)
            if way == "by hand" and place != 1:
                movers.append(hand := threading.Thread(target=self._move, args=(process.pid, place)))
                hand.start()
            return _Run(jobs[number], home, process)

        while len(runs) < len(jobs) or any(run.process.returncode is None for run in runs):
            elapsed = time.monotonic() - began
            if elapsed > TIMEOUT_S:
                raise TimeoutError(f"the jobs took longer than {TIMEOUT_S:g} s")
            due = [number for number in range(len(runs), len(jobs)) if jobs[number].at_s <= elapsed]
            # Start them in parallel, like a shell loop. Otherwise each start would queue behind the running jobs.
            with ThreadPoolExecutor(len(jobs)) as starting:
                runs += starting.map(start, due)
            self._poll(runs, moves, seen, began)
            time.sleep(LOOK_EVERY_S)
        for hand in movers:
            hand.join()
        outcome.makespan_s = max(run.ended_s for run in runs)
        outcome.slowdown = sum(self._slowdown(run) for run in runs) / len(runs)
        outcome.moves = sum(moves.values())
        outcome.failed = sum(not self._is_right(number, run) for number, run in enumerate(runs))
        self._compute_metrics(outcome, seen, len(jobs))
        return outcome

    def _place(self, number: int, jobs: int) -> int:
        """Return the node of job `number` under round robin weighted by the shares."""
        placed = [0] * len(self.shares)
        node = 0
        for _ in range(number + 1):
            node = min(range(len(placed)), key=lambda n: ((placed[n] + 1) / self.shares[n], n))
            placed[node] += 1
        return node + 1

    def _start(self, number: int, home: int, rounds: int) -> NodeProcess:
        return self.cluster.nodes[home].popen(
            [PYTHON, "-c", CODE, str(number), str(rounds)],
            user=ORDINARY_USER,
            stdout=f"/tmp/{self._turn}-{number}.out",
            stderr=f"/tmp/{self._turn}-{number}.err",
            directory="/tmp",
        )

    def _move(self, pid: int, to: int) -> None:
        # Failure is ignored: the job may have ended already.
        self.cluster.nodes[1].run(["migrate", str(pid), str(to)], check=False, timeout_s=120)

    def _poll(self, runs: list[_Run], moves: dict[int, int], seen: list[_Sample], began: float) -> None:
        try:
            answer = request("away", {}, timeout_s=5, paths=self._paths)
        except MosixError:
            return  # the daemon is busy; the next poll follows soon
        away = {int(entry["pid"]): entry for entry in answer["away"]}
        counts, now = [0] * len(self.shares), time.monotonic() - began
        for run in runs:
            if run.process.returncode is None and run.process.poll() is not None:
                run.ended_s = now
            if run.process.returncode is None:
                entry = away.get(run.process.pid) if run.home == 1 else None
                counts[(int(entry["node"]) if entry else run.home) - 1] += 1
                if entry:
                    moves[run.process.pid] = max(moves.get(run.process.pid, 0), int(entry["moves"]))
        seen.append(_Sample(now, counts))

    def _slowdown(self, run: _Run) -> float:
        """Return the job's turnaround time divided by the time it would take alone on a node with one share."""
        return (run.ended_s - run.job.at_s) / (run.job.rounds * round_s() / self.quota)

    def _is_right(self, number: int, run: _Run) -> bool:
        node = self.cluster.nodes[run.home]
        printed = node.path_of(f"/tmp/{self._turn}-{number}.out").read_text().strip()
        run.process.close()
        if run.process.returncode == 0 and printed == f"{number} {expected(run.job.rounds)}":
            return True
        stderr_tail = node.path_of(f"/tmp/{self._turn}-{number}.err").read_text().strip()[-500:]
        print(
            f"job {number} (PID {run.process.pid}): status {run.process.returncode}, {printed!r} {stderr_tail}",
            flush=True,
        )
        return False

    def _compute_metrics(self, outcome: Outcome, seen: list[_Sample], jobs: int) -> None:
        """Compute the settling time, the fairness and the idle share.

        The cluster has settled once no node has a whole job more than its share, for as long as all jobs are running.
        """
        total = sum(self.shares)
        settled = None
        for look in seen:
            if sum(look.counts) != jobs:
                continue
            even = all(count < jobs * share / total + 1 for count, share in zip(look.counts, self.shares, strict=True))
            settled = (look.at_s if settled is None else settled) if even else None
        outcome.settled_s = settled
        after = [look for look in seen if settled is not None and look.at_s >= settled and sum(look.counts) == jobs]
        if after:
            outcome.jain = sum(_jain(look.counts, self.shares) for look in after) / len(after)
        idle = 0.0
        for before, look in itertools.pairwise(seen):
            if max(before.counts) > 1:
                free = sum(share for count, share in zip(before.counts, self.shares, strict=True) if not count)
                idle += (look.at_s - before.at_s) * free / total
        outcome.idle_share = idle / max(outcome.makespan_s, LOOK_EVERY_S)


def _jain(counts: list[int], shares: list[int]) -> float:
    """Jain's fairness index of the jobs per share of CPU: 1 is even, 1/n is all on one node."""
    loads = [count / share for count, share in zip(counts, shares, strict=True)]
    return sum(loads) ** 2 / (len(loads) * sum(load * load for load in loads))


@functools.cache
def expected(rounds: int) -> str:
    """Return the digest that a job of `rounds` rounds must print."""
    seed = b"spread"
    for _ in range(rounds * HASHES_PER_ROUND):
        seed = hashlib.sha256(seed).digest()
    return seed.hex()


@functools.cache
def round_s() -> float:
    """CPU time of a round on this machine."""
    began = time.process_time()
    expected(10)
    return (time.process_time() - began) / 10


def one_core_each(nodes: int) -> list[str]:
    """Pin each node to one core. On two cores a node would use up its quota twice as fast and then be throttled."""
    there = sorted(os.sched_getaffinity(0))
    return [str(there[node % len(there)]) for node in range(nodes)]


def give_precedence(cluster: Cluster) -> None:
    """Raise the cluster's CPU weight, so that other load does not limit the nodes."""
    for group in cgroups.lab_groups(cluster.name):
        for name, weight in (("cpu.shares", 1024 * PRECEDENCE), ("cpu.weight", 100 * PRECEDENCE)):
            if (group / name).exists():
                (group / name).write_text(str(weight))


def _set_shares(cluster: Cluster, shares: list[int], quota_percent: int) -> None:
    give_precedence(cluster)
    for group in cgroups.lab_groups(cluster.name):
        for number, share in enumerate(shares, 1):
            cgroups.set_quota(group / f"node{number}", share * quota_percent)


def _nodes_in_map(node: Node) -> int:
    return len(json.loads(node.run(["showmap", "--json"]).stdout)["data"]["entries"])
