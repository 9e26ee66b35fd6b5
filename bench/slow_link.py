"""What a node behind a slow link does to a cluster of two fast nodes.

    python -m bench.slow_link [WORK]... [--rounds N] [--write]

The link has 30 Mbit/s, 10 ms of delay and 1 % loss in each direction, and that node's compilers are not home's.  Each
kind of work runs on two new clusters at the same time, one with that node and one without.  All five nodes have equal
CPU quotas.  Needs root and two idle cores.  A round takes about six minutes.
"""

import argparse
import contextlib
import statistics
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import rig, shapes_job
from bench.own_work import start_accounting, timed
from bench.page import markdown_table, median_and_range, update_rows
from bench.projects import CXX_FLAGS, install_cxx, install_equal_parts
from bench.scaling import SETTLE_S, set_quota
from bench.spread_jobs import one_core_each
from omlab.node import Node

MBIT, DELAY_MS, LOSS_PERCENT = 30, 10, 1
_QUOTA_PERCENT = 30
_LONG_JOB = "perl -e 'until ((times)[0] >= 12) { $sum += $_ for 1 .. 100000 } print qq(done\\n)'"
_POOL_WITH_DATA = """
import multiprocessing, random, time, zlib
table = random.Random(1).randbytes(60 << 20)
def work(number):
    end_s = time.thread_time() + 0.25
    while time.thread_time() < end_s:
        checksum = zlib.crc32(memoryview(table)[number << 19 :][: 1 << 19])
    return checksum
with multiprocessing.get_context("fork").Pool(4) as pool:
    print(pool.map(work, range(64), 1))
"""
_OTHER_COMPILERS = "for name in cc1 cc1plus; do echo >>$(gcc -print-prog-name=$name); done"
"""Run on a node with its own /usr.  It then has to fetch home's compilers."""
_MAKE = "make -s -j$(mosctl nproc build)"
WORKS = {
    "build": f"cd parts; {_MAKE} $(ls 1/*.c | sed s/c$/o/); cksum 1/*.o",
    "build-headers": f"cd cxx; {_MAKE} CXXFLAGS='{CXX_FLAGS}' $(ls src/*.cc | sed s/cc$/o/); cksum src/*.o",
    "pool": "mosrun --wide /usr/bin/python3 shapes_job.py pool-plain 64",
    "pool-data": f"mosrun --wide /usr/bin/python3 -c '{_POOL_WITH_DATA}'",
    "long-jobs": f"for job in $(seq 6); do {_LONG_JOB} & done; wait",
}
_HEADS = ("work", "rounds", "two fast nodes", "speed with the slow node", "work done on it")


@contextlib.contextmanager
def _cluster(cores: list[str]) -> Iterator[list[Node]]:
    """A third node is the slow one."""
    with rig.nodes_on(cores, different_usr=True) as cluster:
        nodes = list(cluster.nodes.values())
        install_equal_parts(nodes[0], 4)
        install_cxx(nodes[0], 20)
        rig.shell(nodes[0], "cat >shapes_job.py", Path(shapes_job.__file__).read_bytes())
        for slow in nodes[2:]:
            slow.run(["sh", "-ec", _OTHER_COMPILERS])
            slow.limit_rate(MBIT)
            slow.delay(DELAY_MS)
            slow.link("loss", LOSS_PERCENT)
        with rig.daemons(cluster, ""):
            for node in nodes:
                start_accounting(node)
                set_quota(node, _QUOTA_PERCENT)
            yield nodes


def measure(work: str) -> tuple[float, float, float]:
    """The seconds without the slow node, the speed with it, and its share of the work.  Raises if outputs differ."""
    first, second = one_core_each(2)
    with _cluster([first, second]) as fast, _cluster([first, second, second]) as mixed, ThreadPoolExecutor() as threads:
        time.sleep(SETTLE_S)
        without, beside = threads.map(lambda nodes: timed(nodes, WORKS[work]), (fast, mixed))
        on_slow_s = beside.used_s[2]
    if without.output != beside.output:
        raise RuntimeError(f"{work} has printed {beside.output!r} instead of {without.output!r}")
    print(f"{work}: {without.seconds:.1f} s without the slow node, {beside.seconds:.1f} s with it", file=sys.stderr)
    return without.seconds, without.seconds / beside.seconds, on_slow_s / beside.work_s


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.slow_link", description=__doc__.splitlines()[0])
    parser.add_argument("works", nargs="*", metavar="WORK", help=f"default: {' '.join(WORKS)}")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--write", action="store_true", help="renew these rows in docs/dev/measurements.md")
    options = parser.parse_args()
    if options.rounds < 1 or not WORKS.keys() >= set(options.works):
        parser.error(f"this needs a round, and work from among {', '.join(WORKS)}")
    rig.require(parser, ["g++", "make", "perl-base", "python3"])
    rows = []
    for work in options.works or WORKS:
        seconds, speeds, shares = zip(*(measure(work) for _ in range(options.rounds)), strict=True)
        cells = (
            f"{statistics.median(seconds):.0f} s",
            median_and_range(speeds),
            f"{100 * statistics.median(shares):.0f} %",
        )
        rows.append([work, str(options.rounds), *cells])
    print(table := markdown_table(_HEADS, rows))
    if options.write:
        update_rows("python -m bench.slow_link --write", table, 1)


if __name__ == "__main__":
    main()
