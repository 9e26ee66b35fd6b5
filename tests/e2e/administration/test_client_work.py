"""Work for a client runs at an ordinary priority, holds up nobody else, and ends with the client."""

import contextlib
import signal
import sys
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE
from tests.support.clusters import ask

USER_TICKS, SYSTEM_TICKS, NICE = 11, 12, 16
"""Fields of /proc/PID/stat, counted from the state."""
SURVEY_TICKS = 30
"""A client may ask for something small first.  Only the reader of the survey works for this long."""
LARGE_TREE = """
import os
parent_ended, parent_lives = os.pipe()
held = [os.open("/etc/passwd", os.O_RDONLY) for _ in range(900)]
for _ in range(200):
    if not os.fork():
        os.close(parent_lives), os.read(parent_ended, 1), os._exit(0)
open("/tmp/large-tree", "w").close()
os.read(parent_ended, 1)
"""
"""Its survey takes many seconds, so that a test finds the reader at work."""
ASK_NODE_1 = """
import sys, omprotocol.control
omprotocol.control.request("node.ask", {"node": 1, "verb": "process.get", "args": {"pid": int(sys.argv[1])}})
"""
CLIENTS = {
    "command": (1, ["mps", "--recovery", "-p", "PID"]),
    "hpc tree": (1, ["cat", "/run/openmosix/hpc/pid/PID/cantmove"]),
    "other node": (2, [sys.executable, "-c", ASK_NODE_1, "PID"]),
}


@pytest.fixture
def large_tree(cluster: Cluster) -> Iterator[int]:
    home = cluster.nodes[1]
    with home.popen([sys.executable, "-ISc", LARGE_TREE], user="om") as tree:
        home.wait_for(home.path_of("/tmp/large-tree").exists, "the tree")
        home.path_of("/tmp/large-tree").unlink()
        yield tree.pid


def ordinary_readers(node: Node, least_ticks: int = 0) -> list[int]:
    """The readers at nice 0 that have used at least this much CPU time."""
    found = []
    for pid in node.processes():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            name, _, rest = node.path_of(f"/proc/{pid}/stat").read_text().rpartition(")")
            fields = rest.split()
            ticks = int(fields[USER_TICKS]) + int(fields[SYSTEM_TICKS])
            if name.endswith("(om-reader") and fields[NICE] == "0" and ticks >= least_ticks:
                found.append(pid)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("client", CLIENTS)
def test_a_survey_ends_with_its_client(cluster: Cluster, large_tree: int, client: str) -> None:
    home, (number, words) = cluster.nodes[1], CLIENTS[client]
    argv = [word.replace("PID", str(large_tree)) for word in words]
    with cluster.nodes[number].popen(argv, user="om", stdout=PIPE) as asking:
        (reader,) = home.wait_for(lambda: ordinary_readers(home, SURVEY_TICKS), "a reader at nice 0")
        home.run(["sh", "-c", f"kill -STOP {reader}"])  # now it ends only if it is killed
        assert ask(home, "cantmove", pid=1)["reasons"] == ["system"]
        assert reader in ordinary_readers(home)
        asking.send_signal(signal.SIGTERM)
        home.wait_for(lambda: not ordinary_readers(home), "the end of the reader", timeout_s=20)
        assert asking.wait() == -signal.SIGTERM
