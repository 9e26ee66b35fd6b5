"""The helpers of a migrated process have clear names in ps, and the process's user cannot kill them."""

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def helpers(node: Node, subject: str) -> dict[str, str]:
    """Name -> PID of the processes whose command line is their name and `subject`."""
    rows = [line.split(None, 2) for line in node.run(["ps", "-eo", "pid=,comm=,args="]).stdout.splitlines()]
    return {name: pid for pid, name, line in rows if line == f"{name} {subject}"}


def test_helpers_are_named_and_out_of_the_users_reach(cluster: Cluster, home: Node) -> None:
    host = cluster.nodes[2]
    with start(home, PYTHON, "/tmp/holder.py", "directory", "/tmp", user="om") as process:
        before = ask(process, "report")
        migrate(home, process, 2, user="om")
        at_home, there = helpers(home, f"for PID {process.pid}"), helpers(host, f"for PID {process.pid} of node 1")
        assert at_home.keys() == {"om-home", "om-files"}
        assert there.keys() == {"om-guest", "om-files", "om-jail"}
        for node, found in ((home, at_home), (host, there)):
            for pid in found.values():
                assert "not permitted" in node.run(["sh", "-c", f"kill -9 {pid}"], user="om", check=False).stderr
        assert ask(process, "report") == before
