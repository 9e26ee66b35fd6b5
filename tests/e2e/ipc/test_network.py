"""The network traffic of a migrated process comes from its home, and none leaves its host directly."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

HOME, SERVER = "10.77.0.1", "10.77.0.3"
CAPTURE = """
import socket, sys
sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
sniffer.bind(("eth1", 0))
print("ready", flush=True)
while True:
    packet = sniffer.recv(65535)
    if packet[0] >> 4 == 4 and 7000 in (packet[20] << 8 | packet[21], packet[22] << 8 | packet[23]):
        print("leaked", packet[:24].hex(), flush=True)
    if b"the end of the capture" in packet:
        print("end", flush=True)
"""


@contextmanager
def captured(node: Node) -> Iterator[None]:
    """Assert that no packet from or to the echo server's port passes the node's link meanwhile."""
    with start(node, PYTHON, "-c", CAPTURE) as sniffer:
        yield
        script = f"import socket; socket.socket(2, 2).sendto(b'the end of the capture', ('{HOME}', 9))"
        node.run([PYTHON, "-c", script])
        assert read_line(sniffer) == "end"


def called(process: NodeProcess, node: Node, port: int) -> str:
    """Have the process accept a connection that `node` makes to its home.  Returns what the client receives."""
    assert process.stdin is not None
    process.stdin.write(b"accept\n")
    script = f"import socket; s = socket.create_connection(('{HOME}', {port}), 60); s.send(b'who'); print(s.recv(9))"
    heard = node.run([PYTHON, "-c", script]).stdout.strip()
    assert read_line(process) == node.address
    return heard


def test_new_connections_come_from_home(home: Node, cluster: Cluster) -> None:
    host, far = cluster.nodes[2], cluster.nodes[3]
    with start(far, PYTHON, "/tmp/echo_server.py") as server, start(home, PYTHON, "/tmp/talker.py", user="om") as mover:
        migrate(home, mover, 2, "om")
        with captured(host):
            own = ask(mover, f"call {SERVER} 7000")
            assert own.startswith(f"{HOME}:")
            assert ask(mover, "say hello") == f"hello@{own}"
            assert ask(mover, f"datagram {SERVER} 7000 one") == f"one@{HOME} {SERVER}"
            port = int(ask(mover, "listen 0").removeprefix("listening at "))
            assert called(mover, far, port) == "b'WHO'"
            assert ask(mover, "hang-up") == "hung up"
            assert read_line(server) == f"{own} ended"


def test_open_sockets_keep_working_on_every_node(home: Node, cluster: Cluster) -> None:
    far = cluster.nodes[3]
    with start(far, PYTHON, "/tmp/echo_server.py") as server, start(home, PYTHON, "/tmp/talker.py", user="om") as mover:
        own = ask(mover, f"call {SERVER} 7000")
        assert ask(mover, "listen 7002") == "listening at 7002"
        assert ask(mover, f"datagram {SERVER} 7000 one") == f"one@{HOME} {SERVER}"
        sockets = links_of_sockets(home, mover)
        for place in (2, 3, "home", 2, "home"):
            migrate(home, mover, place, "om")
            assert ask(mover, f"say at-{place}") == f"at-{place}@{own}"
            assert ask(mover, f"datagram {SERVER} 7000 two") == f"two@{HOME} {SERVER}"
            assert called(mover, far, 7002) == "b'WHO'"
        assert links_of_sockets(home, mover) == sockets
        assert ask(mover, "hang-up") == "hung up"
        assert read_line(server) == f"{own} ended"


READS_LATER = f"""
import socket
peer = socket.create_connection(("{SERVER}", 7000))
print("ready", flush=True)
input()
peer.sendall(b"late")
print("sent", flush=True)
input()
peer.settimeout(30)
print(peer.recv(4).decode(), flush=True)
"""
DROP_DATA = b"""
table inet lossy { chain in { type filter hook input priority 0; tcp flags & psh == psh counter drop; }; }
"""


def test_input_that_has_not_reached_the_host_survives_a_return(home: Node, cluster: Cluster) -> None:
    host, far = cluster.nodes[2], cluster.nodes[3]
    with start(far, PYTHON, "/tmp/echo_server.py"), start(home, PYTHON, "-c", READS_LATER, user="om") as mover:
        migrate(home, mover, 2, "om")
        records = [json.loads(path.read_text()) for path in host.path_of("/run/openmosix/guests").glob("*/guest.json")]
        (body,) = [record["host_pid"] for record in records if record["pid"] == mover.pid]
        nft = ["nsenter", f"--net=/proc/{body}/ns/net", "nft"]
        host.run([*nft, "-f", "-"], data=DROP_DATA)
        assert ask(mover, "send") == "sent"
        host.wait_for(lambda: "packets 0 " not in host.run([*nft, "list", "ruleset"]).stdout, "a dropped answer")
        migrate(home, mover, "home", "om")
        assert ask(mover, "receive") == "late"


FILLS = """
connection, sent = socket.create_connection(("127.0.0.1", {port}), 0.5), 0
try:
    while True: sent += connection.send(bytes(65536))
except TimeoutError:
    connection.close()
"""


@pytest.mark.parametrize("then", ["ends", "returns", slow("moves on")])
def test_a_slow_peer_gets_all_that_was_sent_before_a_close(home: Node, then: str) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py") as peer, start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        port = ask(peer, "(listener := socket.create_server(('127.0.0.1', 0))).getsockname()[1]")
        migrate(home, job, 2)
        sent = ask(job, f"exec({FILLS.format(port=port)!r}); sent")
        if then == "ends":
            assert ask(job, "os._exit(0)") == ""
            assert job.wait() == 0
        else:
            migrate(home, job, "home" if then == "returns" else 3)
        assert ask(peer, "len(listener.accept()[0].makefile('rb').read())") == sent


def links_of_sockets(node: Node, process: NodeProcess) -> set[str]:
    """The sockets it has at home, as the kernel names them."""
    links = {os.readlink(path) for path in node.path_of(f"/proc/{process.pid}/fd").iterdir()}
    return {link for link in links if link.startswith("socket:")}
