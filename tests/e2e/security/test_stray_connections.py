"""Connections from strangers to a guest's ports neither fail nor delay its moves."""

import contextlib
import json

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
STRAYS = """\
import socket, sys
address, ports, held = sys.argv[1], sys.argv[2:], []
for port in map(int, ports):
    for number in range(450):
        held.append(stray := socket.create_connection((address, port), 30))
        if number % 3 == 1:
            stray.sendall((b"GET / HTTP/1.0\\r\\n\\r\\n", b"\\0", b"\\x16\\x03\\x01\\x02\\0\\x01")[number // 3 % 3])
        elif number % 3 == 2:
            held.pop().close()
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("size_mib", [1, 64])
def test_a_job_comes_home_past_silent_garbled_and_closed_connections(cluster: Cluster, size_mib: int) -> None:
    home, host = cluster.nodes[1], cluster.nodes[2]
    with contextlib.closing(start(home, PYTHON, "/tmp/recalled.py", user="om")) as job:
        assert ask(job, f"len(data := b'x' * ({size_mib} << 20))") == str(size_mib << 20)
        of_others = _queues(host).keys()
        migrate(home, job, 2)
        ports = _queues(host).keys() - of_others
        assert len(ports) == 3
        with contextlib.closing(start(home, "prlimit", "-n4096", PYTHON, "-c", STRAYS, host.address, *ports)):
            host.wait_for(
                lambda: [_queues(host)[port] for port in ports].count(0) >= 2, "empty control and pages queues"
            )
            report = json.loads(home.run(["migrate", str(job.pid), "home", "--json"], user="om").stdout)["data"]
        assert report["in_place"]
        assert report["frozen_ms"] < 10_000, "the page stream has timed out"
        assert ask(job, "data.count(b'x')") == str(size_mib << 20)


def _queues(host: Node) -> dict[str, int]:
    """The ports for guests that are open, each with the connections that wait to be accepted."""
    rows = map(str.split, host.run(["ss", "-Hltn", "sport > 4660 and sport < 5428"]).stdout.splitlines())
    return {row[3].rpartition(":")[2]: int(row[1]) for row in rows}
