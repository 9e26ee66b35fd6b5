"""Ordinary users' jobs spread over the cluster automatically, unless that is forbidden."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from balancer.facts import MoveTo
from balancer.ring import load_dump
from balancer.simulate.main import main as omsim
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths
from tests.e2e.conftest import PYTHON
from tests.support.clusters import own_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
NODES = 2
JOBS = 4
QUOTA_PERCENT = 60
SPREAD_S = 90.0
SPIN = "while True: pass"


@pytest.fixture
def small(run_label: str) -> Iterator[Cluster]:
    with own_cluster(NODES, f"{run_label}-balancing", quota_percent=QUOTA_PERCENT) as made:
        yield made


def _nodes_of(home: Node, jobs: list[NodeProcess]) -> list[int]:
    """Where they run now, 0 for home."""
    paths = Paths(run_dir=home.path_of("/run/openmosix"))
    return [int(request("where", {"pid": job.pid}, timeout_s=30, paths=paths)["node"]) for job in jobs]


def _explain(home: Node, job: NodeProcess) -> list[str]:
    done = home.run(["mosctl", "explain", str(job.pid), "--json"], user="om")
    lines: list[str] = json.loads(done.stdout)["data"]["text"]
    return lines


def _says_locked(home: Node, job: NodeProcess) -> bool:
    lines = _explain(home, job)
    assert any("locked" in line for line in lines), lines  # shown if the wait times out
    return True


def test_jobs_spread_by_themselves_unless_they_are_to_stay(small: Cluster, tmp_path: Path) -> None:
    home = small.nodes[1]
    home.run(["mosctl", "stay"])
    with ExitStack() as ends:

        def start(*argv: str) -> NodeProcess:
            process = home.popen(list(argv), user="om")
            ends.callback(process.close)
            ends.callback(process.kill)
            return process

        locked = start("mosrun", "-L", PYTHON, "-c", SPIN)
        jobs = [start(PYTHON, "-c", SPIN) for _ in range(JOBS)]
        home.wait_for(lambda: "(stay)" in _explain(home, jobs[0])[0], "a decision to stay", SPREAD_S)
        assert _nodes_of(home, [locked, *jobs]) == [0] * (JOBS + 1)

        home.run(["mosctl", "nostay"])
        home.wait_for(lambda: 2 in _nodes_of(home, jobs), "a job that has left by itself", SPREAD_S)
        assert _nodes_of(home, [locked]) == [0]
        home.wait_for(lambda: _says_locked(home, locked), "the lock as the reason", SPREAD_S)
        assert all(len(_explain(home, job)) > 1 for job in jobs)
        dump = tmp_path / "decisions.json"
        dump.write_text(home.run(["mosctl", "--json", "decisions"]).stdout)
        assert any(isinstance(decision.choice, MoveTo) for decision in load_dump(dump.read_bytes()))
        assert omsim(["replay", str(dump)]) == 0
        assert all(job.poll() is None for job in [locked, *jobs])
