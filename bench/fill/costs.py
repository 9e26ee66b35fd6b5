"""Measures on two virtual nodes what one worker costs: to move it, and to start it under dask."""

from __future__ import annotations

import statistics
from pathlib import Path

import msgspec

from bench import pools_job, rig
from bench.fill import fill_job, lab
from bench.fill.model import Cost, PoolCosts, Shape
from omlab.cluster import Cluster
from tests.support.traffic import sent_bytes

_WORKERS = 3
_BY_HAND = '[balancing]\npolicy = "none"\n[migration]\ncompress_memory = {}\n'


class DaskCosts(msgspec.Struct, frozen=True):
    """CPU times: of the scheduler's start, and of a worker's start with its imports."""

    scheduler_s: float
    worker_s: float
    data_bytes: float

    def seconds(self, shape: Shape) -> float:
        """A lower bound: all start at once from a local installation, and each host gets one copy of the data."""
        return max(self.scheduler_s, self.worker_s) + (shape.nodes - 1) * self.data_bytes / shape.bytes_per_s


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
