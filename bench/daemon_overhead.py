"""Benchmark of idle daemons, with all services enabled, in a cluster of N virtual nodes.

    python -m bench.daemon_overhead [N] [SECONDS] [--write]

Reports per node the CPU time of the daemon and its helpers, the bytes sent and the private memory. Needs root.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path

from bench.daemon_idle import memory_kb, processor_s
from bench.page import markdown_table, write_table
from omlab.cluster import Cluster
from omlab.node import Node

SETTLE_S = 10.0
STARTED_AT_ONCE = 4
CABLE = "eth1"
BOUNDS = {"cpu_percent_each": 0.5, "sent_bytes_per_s_each": 2500, "uss_kb": 40 << 10}


def process_tree(pid: int) -> list[int]:
    """Return the PIDs of a process and all its descendants."""
    found = [pid]
    for parent in found:
        for task in Path(f"/proc/{parent}/task").iterdir():
            found += map(int, (task / "children").read_text().split())
    return found


def sent_bytes(node: Node) -> int:
    """Return the bytes sent on the node's network interface."""
    for line in Path(f"/proc/{node.init_pid}/net/dev").read_text().splitlines():
        name, _, counters = line.partition(":")
        if name.strip() == CABLE:
            return int(counters.split()[8])
    raise RuntimeError(f"{node} has no {CABLE}")


def wait_for_map(node: Node, count: int) -> None:
    """Wait until the node's map lists `count` nodes."""

    def known() -> bool:
        return len(json.loads(node.run(["showmap", "--json"]).stdout)["data"]["entries"]) == count

    node.wait_for(known, f"{count} nodes in the map", 300.0)


def _table(found: dict[str, float]) -> str:
    cells = {
        "nodes": f"{found['daemons']}",
        "CPU, with the helpers": f"{found['cpu_percent_each']:.1f} % of a core",
        "sent": f"{found['sent_bytes_per_s_each']} bytes/s",
        "private memory of the daemon": f"{found['uss_kb'] / 1024:.0f} MiB",
        "of its helpers": f"{found['uss_kb_of_helpers'] / 1024:.0f} MiB",
    }
    return markdown_table(list(cells), [list(cells.values())])


def main() -> int:
    """Start the cluster, let it settle, measure, print one JSON object."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("count", metavar="N", nargs="?", type=int, default=2, help="default: 2")
    parser.add_argument("seconds", metavar="SECONDS", nargs="?", type=float, default=20.0, help="default: 20")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/benchmarks.md")
    options = parser.parse_args()
    count, seconds = options.count, options.seconds
    if count < 1 or seconds <= 0:
        parser.error("N and SECONDS must be above 0")
    if os.geteuid() != 0:
        print("bench/daemon_overhead.py needs root: it makes namespaces.", file=sys.stderr)
        return 3
    with Cluster(count, start_daemon=False) as cluster:
        nodes = list(cluster.nodes.values())
        for first in range(0, count, STARTED_AT_ONCE):
            for node in nodes[first : first + STARTED_AT_ONCE]:
                node.start_daemon(wait=False)
            for node in nodes[first : first + STARTED_AT_ONCE]:
                node.wait_for_daemon(300.0)
        for node in nodes:
            wait_for_map(node, count)
        time.sleep(SETTLE_S)
        daemons = [node.daemon.host_pid for node in nodes if node.daemon is not None]
        trees = [process_tree(pid) for pid in daemons]
        sent, began = [sent_bytes(node) for node in nodes], time.monotonic()
        used = [sum(map(processor_s, pids)) for pids in trees]
        time.sleep(seconds)
        took = time.monotonic() - began
        share = [100 * (sum(map(processor_s, pids)) - before) / took for pids, before in zip(trees, used, strict=True)]
        traffic = [(sent_bytes(node) - before) / took for node, before in zip(nodes, sent, strict=True)]
        found = {
            "daemons": count,
            "seconds": round(took, 1),
            "cpu_percent_each": round(sum(share) / count, 3),
            "sent_bytes_per_s_each": round(sum(traffic) / count),
            "uss_kb": memory_kb(daemons[0])["uss_kb"],
            "uss_kb_of_helpers": sum(memory_kb(pid)["uss_kb"] for pid in trees[0][1:]),
            "load_average": round(os.getloadavg()[0], 1),
        }
    found["within"] = all(found[name] <= bound for name, bound in BOUNDS.items())
    print(json.dumps(found))
    if options.write:
        write_table("python -m bench.daemon_overhead --write", _table(found))
    return 0


if __name__ == "__main__":
    sys.exit(main())
