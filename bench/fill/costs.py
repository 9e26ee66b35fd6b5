"""Measures on two virtual nodes what one worker costs: to move it, to place it, and to start it under dask."""

import statistics
from pathlib import Path

import msgspec

from bench import pools_job, rig
from bench.fill import fill_job, lab
from bench.fill.model import Cost, PoolCosts, Shape
from omlab.cluster import Cluster
from tests.support.placed_lab import is_placed
from tests.support.traffic import sent_bytes

_WORKERS = 3
_FEW, _MANY = 2, 12
"""The placed workers of one host."""
_BY_HAND = '[balancing]\npolicy = "none"\n[migration]\ncompress_memory = {}\n'


class DaskCosts(msgspec.Struct, frozen=True):
    """CPU times: of the scheduler's start, and of a worker's start with its imports."""

    scheduler_s: float
    worker_s: float
    data_bytes: float

    def seconds(self, shape: Shape) -> float:
        """A lower bound: all start at once from a local installation, and each host gets one copy of the data."""
        return max(self.scheduler_s, self.worker_s) + (shape.nodes - 1) * self.data_bytes / shape.bytes_per_s


class PlacedWorkers(msgspec.Struct, frozen=True):
    """What the `count` placed workers of one host have cost together, from their exec to the end of their first task.

    `own_s`: the part of `host_s` that the workers have used themselves.  The helpers' sizes are proportional set sizes.
    """

    count: int
    home_s: float
    host_s: float
    sent_bytes: float
    own_s: float
    home_helpers_bytes: float
    host_helpers_bytes: float


def _counters(cluster: Cluster) -> list[float]:
    return [rig.used_cpu_s(cluster, 1), rig.used_cpu_s(cluster, 2), sent_bytes(cluster.nodes[1])]


def _used_since(cluster: Cluster, before: list[float]) -> list[float]:
    return [after - earlier for after, earlier in zip(_counters(cluster), before, strict=True)]


def moved(pool: str, mbit: float, *, compresses: bool = True) -> PoolCosts:
    """The workers are moved one by one.  The costs include their next task, for which they read their libraries."""
    with (
        lab.nodes(2, mbit) as cluster,
        rig.daemons(cluster, _BY_HAND.format(str(compresses).lower())),
        lab.pool_on(home := cluster.nodes[1], pool, _WORKERS) as running,
    ):

        def move(*pids: int) -> Cost:
            before, reports = _counters(cluster), [lab.ask(home, "migrate", pid=pid, to=2) for pid in pids]
            running.batch()
            seconds, memory_bytes = sum(one["total_ms"] for one in reports) / 1e3, sum(one["bytes"] for one in reports)
            return Cost(*(total / len(pids) for total in (seconds, *_used_since(cluster, before), memory_bytes)))

        first, *others = used_s = running.batch()
        rss_bytes = int(home.path_of(f"/proc/{first}/status").read_text().split("VmRSS:")[1].split()[0]) << 10
        costs = move(first), move(*others)
        return PoolCosts(rss_bytes, statistics.mean(used_s.values()), *costs, shares_data=pool == "data")


def placed(pool: str, moved_costs: PoolCosts) -> tuple[PoolCosts, PlacedWorkers]:
    """The costs for the model, from the difference between few and many workers; and the totals of the many."""
    few, many = _place(pool, _FEW), _place(pool, _MANY)

    def first_and_further(of_few: float, of_many: float) -> tuple[float, float]:
        further = max(0.0, of_many - of_few) / (many.count - few.count)
        return of_few - (few.count - 1) * further, further

    totals = (few.home_s, many.home_s), (few.host_s, many.host_s), (few.sent_bytes, many.sent_bytes)
    each = zip(*(first_and_further(*pair) for pair in totals), strict=True)
    # A worker waits for each of its requests, so home's and the host's work for it follow one another.
    first, further = (Cost(home_s + host_s, home_s, host_s, sent) for home_s, host_s, sent in each)
    _, serial_s = first_and_further(few.host_s - few.own_s, many.host_s - many.own_s)
    return msgspec.structs.replace(moved_costs, first=first, further=further, is_placed=True, serial_s=serial_s), many


def _place(pool: str, count: int) -> PlacedWorkers:
    """The host claims `count` processors.  The CPU time of the one worker at home is left out."""
    with (
        lab.nodes(2, 0) as cluster,
        rig.daemons(cluster, "", host_cpus=count),
        lab.pool_on(home := cluster.nodes[1], pool, 1 + count) as running,
    ):
        earlier = {node: set(node.processes()) for node in cluster.nodes.values()}
        before, used_s = _counters(cluster), running.batch()
        home_s, host_s, sent = _used_since(cluster, before)
        away = [pid for pid in used_s if is_placed(home, pid)]
        if len(away) != count:
            raise RuntimeError(f"{len(away)} workers instead of {count} have started on the host:\n{home.log()}")
        own_s = sum(used_s.pop(pid) for pid in away)
        helpers = [rig.proportional_bytes(node, set(node.processes()) - pids, "om-") for node, pids in earlier.items()]
        return PlacedWorkers(count, home_s - sum(used_s.values()), host_s, sent, own_s, *helpers)


def on_dask(pool: str) -> DaskCosts:
    """The scheduler runs on one node, and the workers on the other."""
    with lab.nodes(2, 0) as cluster:
        home, host = cluster.nodes.values()
        lab.equip(host)

        def serve(number: int, server: str) -> None:
            address = cluster.nodes[number].address
            options = f"--no-dashboard --dashboard-address {address}:0 {address}"
            command = f"OPENBLAS_NUM_THREADS=1 setsid -f {lab.PYTHON} pools_job.py {server} {options} >>dask.log 2>&1"
            rig.shell(cluster.nodes[number], command)

        before_s, listening = rig.used_cpu_s(cluster, 1), f":{pools_job.DASK_PORT:04X} 00000000:0000 0A"
        serve(1, "dask_scheduler")
        home.wait_for(lambda: listening in Path(f"/proc/{home.init_pid}/net/tcp").read_text(), "dask's scheduler")
        scheduler_s = rig.used_cpu_s(cluster, 1) - before_s
        worker = f"dask_worker tcp://{home.address}:{pools_job.DASK_PORT} --nthreads 1 --no-nanny --memory-limit 0"
        for _ in range(_WORKERS):
            serve(2, worker)
        with lab.pool_on(home, pool, _WORKERS, on_dask=True) as running:
            worker_s = statistics.mean(running.batch().values())
        return DaskCosts(scheduler_s, worker_s, fill_job.DATA_BYTES * (pool == "data"))
