"""Real daemons that announce false loads: they attract no processes, and `explain` says why."""

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths
from tests.e2e.conftest import PYTHON
from tests.support.clusters import map_states, own_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
SPIN = "while True: pass"
JOBS = 4
QUOTA_PERCENT = 50
AT_REST = re.compile("no other node has clearly|node 2: distrusted: promised")
"""Home stops sending by its own count of the jobs, or by the CPU time that they get, whichever comes first."""
DAEMON = """\
import sys
from balancer.leases import LeaseBook
from balancer.node import BalancerCore
from omdiscd.main import main
{lie}
sys.argv = ["omdiscd", "-n", "-i", "eth1"]
sys.exit(main())
"""
ALWAYS_IDLE = """\
BalancerCore.load = lambda self: 0.0
BalancerCore._decide = lambda self, now: []
LeaseBook.consider = lambda self, ask, now, **facts: ""
"""
NONSENSE = "BalancerCore.load = lambda self: float('nan')"


@pytest.fixture
def home(run_label: str) -> Iterator[Node]:
    """Node 1 of three.  Node 2 is busy but always reports that it is idle; node 3 reports impossible values."""
    with own_cluster(3, f"{run_label}-liars", quota_percent=QUOTA_PERCENT, start_daemon=False) as made:
        made.nodes[1].start_daemon(wait=False)
        with ExitStack() as ends:
            for number, lie in ((2, ALWAYS_IDLE), (3, NONSENSE)):
                command = [sys.executable, "-c", DAEMON.format(lie=lie)]
                ends.enter_context(made.nodes[number].popen(command, stdout=DAEMON_LOG, stderr=DAEMON_LOG))
            for _ in range(JOBS):
                ends.callback(made.nodes[2].popen([PYTHON, "-c", SPIN], user="om").close)
            made.nodes[1].wait_for(lambda: len(map_states(made.nodes[1])) == len(made.nodes), "the map")
            yield made.nodes[1]


@pytest.mark.slow  # the simulator has such nodes too
def test_nodes_with_false_loads_are_distrusted(home: Node) -> None:
    paths = Paths(run_dir=home.path_of("/run/openmosix"))

    def on_node_2() -> int:
        return sum(int(entry["node"]) == 2 for entry in request("away", {}, timeout_s=30, paths=paths)["away"])

    def said_of(job: NodeProcess, node: int) -> str:
        return home.run(["mosctl", "explain", "--verbose", str(job.pid), str(node)], user="om").stdout

    def believed_of_node_2(jobs: list[NodeProcess]) -> float:
        """Home's estimate of the load of the node that reports 0."""
        return max(float(load) for job in jobs for load in re.findall(r"Node 2: load ([\d.]+)", said_of(job, 2)))

    with ExitStack() as ends:
        jobs = [home.popen([PYTHON, "-c", SPIN], user="om") for _ in range(JOBS)]
        for job in jobs:
            ends.callback(job.close)
            ends.callback(job.kill)
        home.wait_for(on_node_2, "a job that believes node 2", 90.0)
        home.wait_for(lambda: believed_of_node_2(jobs) >= 1.5, "home to count what it sent there", 90.0)
        home.wait_for(lambda: any(AT_REST.search(said_of(job, 2)) for job in jobs), "rest", 90.0)
        assert on_node_2() < JOBS
        assert any("says its load is nan" in said_of(job, 3) for job in jobs)
        assert all(job.poll() is None for job in jobs)
