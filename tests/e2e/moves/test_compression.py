"""On a slow link, memory is compressed in all three directions, if both nodes can and home allows it."""

import shutil
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, start
from tests.support import clusters

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

SETTINGS = '[balancing]\npolicy = "none"\n[migration]\nrecover = false\n'
MB = 1 << 20
SMALL_MB, LARGE_MB = 16, 34
"""Without and with pre-copy."""


@pytest.fixture
def lab(run_label: str) -> Iterator[Cluster]:
    with clusters.own_cluster(3, f"{run_label}-compress", start_daemon=False) as made:
        for node in made.nodes.values():
            shutil.copy(PROGRAMS / "memory.py", node.path_of("/tmp"))
            clusters.configure(node, SETTINGS)
            node.limit_rate(200)
        yield made
        print(made.logs())


def holder(home: Node, megabytes: int) -> NodeProcess:
    process = start(home, PYTHON, "/tmp/memory.py", user="om")
    assert ask(process, f"padded {megabytes}") == "ok"
    return process


def move(home: Node, process: NodeProcess, to: int) -> dict:
    report = clusters.ask(home, "migrate", pid=process.pid, to=to)
    assert ask(process, "check") == "ok"
    return report


@pytest.mark.slow
def test_memory_shrinks_on_its_way_out_on_and_back_unless_its_home_forbids_that(lab: Cluster) -> None:
    home, _, strict = nodes = list(lab.nodes.values())
    clusters.configure(strict, SETTINGS + "compress_memory = false\n")
    clusters.start_daemons(*nodes)
    clusters.wait_for_map(lab)
    for megabytes in (SMALL_MB, LARGE_MB):
        with holder(home, megabytes) as process:
            for to in (2, 3, 1):
                report = move(home, process, to)
                assert bool(report["rounds"]) == (megabytes == LARGE_MB)
                assert report["bytes"] < 0.8 * megabytes * MB
    with holder(strict, SMALL_MB) as process:
        assert min(move(strict, process, to)["bytes"] for to in (1, 3)) > SMALL_MB * MB
