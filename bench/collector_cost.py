"""Benchmark of the collector's CPU time, disk writes and network traffic, including the load it puts on the daemon.

    python bench/collector_cost.py [NODES] [SECONDS]

The first measurement compares a node of a virtual cluster with and without the collector. The second times the
collector alone, sampling 64 nodes from a fake daemon. Needs root.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.daemon_overhead import CABLE, SETTLE_S, process_tree, wait_for_map
from omlab.cluster import Cluster
from omlab.node import Node
from openmosixview.collector.sampler import HistorySampler
from openmosixview.collector.schema import open_history
from openmosixview.collector.writing import STEPS_S
from openmosixview.control_client import ControlClient
from tests.support.view_bench import FakeControl, node_row

BOUNDS = {"cpu_percent": 1.0, "traffic_bytes_per_s": 2048, "written_bytes_per_s": 2048}
MANY = 64
SAMPLES = 60


def processor_s(pids: list[int]) -> float:
    """Return the total CPU time of the processes. Uses schedstat, which is finer than clock ticks."""
    tasks = [task for pid in pids for task in Path(f"/proc/{pid}/task").iterdir()]
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def cable_bytes(node: Node) -> int:
    """Return the bytes received plus the bytes sent on the node's network interface."""
    for line in Path(f"/proc/{node.init_pid}/net/dev").read_text().splitlines():
        name, _, counters = line.partition(":")
        if name.strip() == CABLE:
            return int(counters.split()[0]) + int(counters.split()[8])
    raise RuntimeError(f"{node} has no {CABLE}")


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has written (wchar in /proc/PID/io)."""
    return int(Path(f"/proc/{pid}/io").read_text().split("wchar: ")[1].split()[0])


def in_a_cluster(count: int, seconds: float) -> dict[str, float]:
    """Measure the extra CPU time, traffic and writes on node 1 while the collector runs."""
    with Cluster(count) as cluster:
        node = cluster.nodes[1]
        wait_for_map(node, count)
        assert node.daemon is not None
        daemon = process_tree(node.daemon.host_pid)

        def look(pids: list[int]) -> tuple[float, float]:
            used, sent, began = processor_s(pids), cable_bytes(node), time.monotonic()
            time.sleep(seconds)
            took = time.monotonic() - began
            return 100 * (processor_s(pids) - used) / took, (cable_bytes(node) - sent) / took

        time.sleep(SETTLE_S)
        without = look(daemon)
        collector = node.popen(["openmosixcollector", "--foreground"])
        try:
            time.sleep(2 * STEPS_S[0])
            own = process_tree(collector.host_pid)
            written = written_bytes(own[-1])
            beside = look(daemon + own)
            written = written_bytes(own[-1]) - written
        finally:
            collector.send_signal(15)
            collector.wait(60)
            collector.close()
    return {
        "cpu_percent": round(beside[0] - without[0], 3),
        "traffic_bytes_per_s": round(beside[1] - without[1]),
        "written_bytes_per_s": round(written / seconds),
    }


async def one_sample_of_many() -> float:
    """Return the collector's CPU time for one sample of MANY nodes, in percent of the sampling interval."""
    now = 1_700_000_000.0
    with tempfile.TemporaryDirectory() as base:
        control = FakeControl()
        rows = [node_row(number) for number in range(1, MANY + 1)]
        control.answers["node.table"] = lambda _args: {"node": 1, "yardstick": 15000, "nodes": rows}
        server = await asyncio.start_unix_server(control.serve, f"{base}/control")
        with closing(open_history(Path(base) / "history.db", create=True)) as history:
            sampler = HistorySampler(ControlClient(Path(base) / "control"), history, lambda: now)
            await sampler.sample()
            began = time.process_time()
            for _ in range(SAMPLES):
                now += STEPS_S[0]
                await sampler.sample()
            took = time.process_time() - began
            assert sampler.failure == "", sampler.failure
        server.close()
    return round(100 * took / SAMPLES / STEPS_S[0], 3)


def main() -> int:
    """Run both measurements and print one JSON object."""
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 4
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 60.0
    if os.geteuid() != 0:
        print("bench/collector_cost.py needs root: it makes namespaces.", file=sys.stderr)
        return 3
    found: dict[str, float | bool] = {"nodes": count, "seconds": seconds} | in_a_cluster(count, seconds)
    found["within"] = all(found[name] <= bound for name, bound in BOUNDS.items())
    found[f"cpu_percent_of_{MANY}_nodes"] = asyncio.run(one_sample_of_many())
    found["load_average"] = round(os.getloadavg()[0], 1)
    print(json.dumps(found))
    return 0


if __name__ == "__main__":
    sys.exit(main())
