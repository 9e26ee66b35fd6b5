"""Programs that submit to Slurm run unchanged, get the right results, and compute mostly on other nodes."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.node_root import CHECKOUT
from tests.slurm.queue import Queue, slurm_on
from tests.slurm.workflows.powers import PARTS, PRIME, ROUNDS
from tests.support.clusters import own_cluster

CLIENTS = CHECKOUT / "build/slurm-clients/bin"
WORKFLOWS = Path(__file__).with_name("workflows")
COMMANDS = {
    "submitit": "python with_submitit.py",
    "dask": "python with_dask.py",
    "snakemake": "snakemake --executor slurm --jobs 3 --slurm-status-command squeue",
}


@pytest.fixture(scope="module")
def queue(run_label: str) -> Iterator[Queue]:
    core = str(max(os.sched_getaffinity(0)))
    with own_cluster(3, f"{run_label}-clients", cores=[core], real_time=True) as cluster:
        with slurm_on(cluster.nodes[1]) as made:
            made.wait_for_cpus(3)
            yield made


@pytest.mark.parametrize("client", COMMANDS)
def test_a_workflow_runs_mostly_away(queue: Queue, client: str) -> None:
    home_before_s, away_before_s = queue.cpu_s()
    queue.run("cp", "-r", str(WORKFLOWS), client)
    queue.run("sh", "-c", f"cd {client} && PATH={CLIENTS}:$PATH {COMMANDS[client]}", timeout_s=600)
    expected = [pow(part + 2, ROUNDS, PRIME) for part in range(PARTS)]
    assert list(map(int, queue.file(f"{client}/results").read_text().split())) == expected
    queue.clear()
    home_s, away_s = queue.cpu_s()
    home_s, away_s = home_s - home_before_s, away_s - away_before_s
    print(f"{client}: {home_s:.0f} s of CPU time at home, {away_s:.0f} s away")
    assert away_s >= home_s
