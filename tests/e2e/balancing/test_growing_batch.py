"""A batch that outgrows home is not killed while the cluster has room."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.node import Node
from tests.support.clusters import configure, memory_limit, own_cluster, start_daemons, wait_for_map
from tests.support.fault_lab import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
NODE_MIB, JOBS, JOB_MIB = 1200, 6, 300
STEP_S = 0.025
"""The CPU time in which a job grows by 10 MiB."""


@pytest.fixture(scope="module")
def home(run_label: str) -> Iterator[Node]:
    """Nothing is placed, as in the first batch of a program, so that every job begins to grow at home."""
    with own_cluster(3, f"{run_label}-growing", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            memory_limit(node).write_text(f"{NODE_MIB}M")
        configure(cluster.nodes[1], "[balancing]\nplace_at_exec = false\n")
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        shutil.copy(Path(__file__).parents[1] / "programs/grow.py", cluster.nodes[1].path_of("/tmp"))
        yield cluster.nodes[1]


def run_batch(home: Node, step_s: float) -> None:
    job = f"{PYTHON} /tmp/grow.py @ {JOB_MIB} {step_s} || echo @ has status $?"
    done = home.run(["sh", "-c", f"seq {JOBS} | xargs -P{JOBS} -I@ sh -c '{job}'"], user="om", timeout_s=240)
    assert sorted(done.stdout.splitlines()) == [f"{number} {JOB_MIB * 256}" for number in range(1, JOBS + 1)]


@pytest.mark.slow
def test_jobs_are_paused_until_they_have_left(home: Node) -> None:
    run_batch(home, STEP_S / 5)
    assert "why='it grows faster than it can be moved" in home.log()


@pytest.mark.slow
@pytest.mark.parametrize("step_s", [STEP_S, STEP_S / 5])
@pytest.mark.parametrize("batch", range(20))
def test_no_job_is_killed_in_twenty_batches(home: Node, batch: int, step_s: float) -> None:
    run_batch(home, step_s)
