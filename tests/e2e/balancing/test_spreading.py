"""Threaded programs and the workers of a large parent spend most of their CPU time away, with equal results."""

import re
import resource
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.node import Node
from tests.support.clusters import own_cluster
from tests.support.fault_lab import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow, pytest.mark.timeout(600)]
POOL = """
import multiprocessing, random, sys, zlib
table = random.Random(1).randbytes(1 << 20) * 250
def work(number):
    return zlib.crc32(memoryview(table)[number:]) + sum(range(int(sys.argv[1])))
with multiprocessing.Pool(6) as pool:
    print(pool.map(work, range(18), 1))
"""


@pytest.fixture
def home(run_label: str) -> Iterator[Node]:
    with own_cluster(3, f"{run_label}-spreading", quota_percent=30) as cluster:
        yield cluster.nodes[1]


def count_for(cpu_s: float, command: list[str], sample: int, **options) -> str:
    """The last argument with which the command uses this CPU time. On a fast machine a fixed count ends too soon."""
    before_s = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
    subprocess.check_output([*command, str(sample)], **options)
    return str(round(sample * cpu_s / (resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before_s)))


def assert_spreads(home: Node, command: list[str], expected: str) -> None:
    done = home.run(["mostime", *command], user="om", timeout_s=500)
    print(done.stderr)
    assert done.stdout == expected
    away = re.search(r"(\d+) % of it on other nodes", done.stderr)
    assert away is not None
    assert int(away[1]) >= 50


def test_workers_that_were_forked_from_a_large_parent(home: Node) -> None:
    task = [PYTHON, "-c", "import sys; sum(range(int(sys.argv[1])))"]
    command = [PYTHON, "-c", POOL, count_for(1.25, task, 50_000_000)]
    assert_spreads(home, command, subprocess.check_output(command, text=True))


def test_programs_with_openmp_threads(home: Node) -> None:
    source, built = Path(__file__).parents[1] / "programs/barriers.c", home.path_of("/tmp/barriers")
    subprocess.run(["gcc", "-O1", "-fopenmp", "-o", built, source], check=True)
    one_thread = {"OMP_THREAD_LIMIT": "1"}
    rounds = count_for(1.25, [str(built)], 25000, env=one_thread)
    expected = subprocess.check_output([built, rounds], text=True, env=one_thread)
    assert_spreads(home, ["sh", "-c", f"for _ in $(seq 6); do /tmp/barriers {rounds} & done; wait"], 6 * expected)
