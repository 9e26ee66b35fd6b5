"""Threaded programs and the workers of a large parent spend most of their CPU time away, with equal results."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.node import Node
from tests.support.clusters import own_cluster
from tests.support.fault_lab import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow, pytest.mark.timeout(600)]
POOL = """
import multiprocessing, random, zlib
table = random.Random(1).randbytes(1 << 20) * 250
def work(number):
    return zlib.crc32(memoryview(table)[number:]) + sum(range(50_000_000))
with multiprocessing.Pool(6) as pool:
    print(pool.map(work, range(18), 1))
"""


@pytest.fixture
def home(run_label: str) -> Iterator[Node]:
    with own_cluster(3, f"{run_label}-spreading", quota_percent=30) as cluster:
        yield cluster.nodes[1]


def assert_spreads(home: Node, command: list[str], expected: str) -> None:
    done = home.run(["mostime", *command], user="om", timeout_s=500)
    print(done.stderr)
    assert done.stdout == expected
    away = re.search(r"(\d+) % of it on other nodes", done.stderr)
    assert away is not None
    assert int(away[1]) >= 50


def test_workers_that_were_forked_from_a_large_parent(home: Node) -> None:
    command = [PYTHON, "-c", POOL]
    assert_spreads(home, command, subprocess.check_output(command, text=True))


def test_programs_with_openmp_threads(home: Node) -> None:
    source, built = Path(__file__).parents[1] / "programs/barriers.c", home.path_of("/tmp/barriers")
    subprocess.run(["gcc", "-O1", "-fopenmp", "-o", built, source], check=True)
    expected = subprocess.check_output([built, "25000"], text=True, env={"OMP_THREAD_LIMIT": "1"})
    assert_spreads(home, ["sh", "-c", "for _ in $(seq 6); do /tmp/barriers 25000 & done; wait"], 6 * expected)
