"""What it costs to move workers that share their parent's data: bytes sent, and memory on the hosts and at home.

    python -m bench.forked_data [--workers N] [--megabytes N] [--write]

The workers go to two hosts, four at a time, and then come home.  Each checks its data in both places.  Memory is the
proportional set size of a node's processes, the shims included.  Needs root, and memory for a copy for each worker.
If KSM runs on this machine, the move counts until the pages are merged, and gets a row of its own.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import rig
from bench.page import update_rows
from bench.spread_jobs import PYTHON
from migrated.linux.kernel_features import is_merging_pages
from omlab.node import Node
from omlab.node_root import ORDINARY_USER
from omlab.process import PIPE
from tests.support.traffic import sent_bytes

_JOB = """
import multiprocessing, os, sys, time, zlib
workers, data = int(sys.argv[1]), os.urandom(int(sys.argv[2]) * 10**6)
def check(_):
    time.sleep(1)
    return os.getpid(), zlib.crc32(data[::1024])
with multiprocessing.Pool(workers) as pool:
    for _ in sys.stdin:
        sums = {}
        while len(sums) < workers:
            sums.update(pool.map(check, range(workers), 1))
        assert set(sums.values()) == {zlib.crc32(data[::1024])}
        print(*sums, flush=True)
"""
_AT_ONCE = 4
_SHIMS_EXIT_S = 3.0


def _memory_mb(node: Node) -> float:
    return rig.proportional_bytes(node, node.processes()) / 1e6


def _sent_mb(node: Node) -> float:
    return sent_bytes(node) / 1e6


def _wait_for_merging() -> None:
    """KSM merges a page in the second scan that finds it unchanged.  The scan in progress may have missed it."""
    scans = Path("/sys/kernel/mm/ksm/full_scans")
    wanted = int(scans.read_text()) + 3
    while int(scans.read_text()) < wanted:
        time.sleep(1)


def measure(workers: int, megabytes: int) -> str:
    """The table.  Memory is counted from before the pool's start."""
    settings = '[balancing]\npolicy = "none"\n[migration]\nmerge_pages = true\n'
    with rig.nodes_on(["0,1"] * 3) as cluster, rig.daemons(cluster, settings):
        home, *hosts = cluster.nodes.values()
        idle_mb, idle_hosts_mb = _memory_mb(home), sum(map(_memory_mb, hosts))
        argv = [PYTHON, "-c", _JOB, str(workers), str(megabytes)]
        rows = ["| workers | seconds | sent by home | at home | on the hosts |", "|---" * 5 + "|"]
        with (
            home.popen(argv, user=ORDINARY_USER, stdin=PIPE, stdout=PIPE) as job,
            ThreadPoolExecutor(_AT_ONCE) as moves,
        ):
            assert job.stdin is not None
            assert job.stdout is not None
            pids: list[str] = []
            moved = "moved, with KSM" if is_merging_pages() else "moved"
            for name, places in (("at home", []), (moved, ["2", "3"]), ("back", ["home"])):
                began, sent_mb = time.monotonic(), _sent_mb(home)
                commands = (f"migrate {pid} {places[index % len(places)]}" for index, pid in enumerate(pids))
                list(moves.map(lambda command: rig.shell(home, command), commands))
                if name == moved and is_merging_pages():
                    _wait_for_merging()
                seconds, sent_mb = time.monotonic() - began, _sent_mb(home) - sent_mb
                job.stdin.write(b"check\n")
                if not (pids := job.stdout.readline().decode().split()):
                    raise RuntimeError("a worker's data is wrong")
                time.sleep(_SHIMS_EXIT_S)
                sizes = sent_mb, _memory_mb(home) - idle_mb, max(0.0, sum(map(_memory_mb, hosts)) - idle_hosts_mb)
                rows.append(f"| {name} | {seconds:.0f} | {' | '.join(f'{size:.0f} MB' for size in sizes)} |")
    return "\n".join(rows)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.forked_data", description=__doc__.splitlines()[0])
    parser.add_argument("--workers", type=int, choices=range(1, 257), default=24, metavar="N", help="default: 24")
    parser.add_argument("--megabytes", type=int, default=200, metavar="N", help="of the data (default: 200)")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/benchmarks.md")
    options = parser.parse_args()
    rig.require(parser, [])
    print(table := measure(options.workers, options.megabytes))
    if options.write:
        update_rows("python -m bench.forked_data --write", table, key_cells=1)


if __name__ == "__main__":
    main()
