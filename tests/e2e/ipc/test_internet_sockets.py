"""A move changes nothing about an internet socket; otherwise the process is refused or recalled."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
NAMESPACE = "os.readlink('/proc/self/ns/net')"


@pytest.fixture
def job(home: Node) -> Iterator[NodeProcess]:
    with start(home, PYTHON, "/tmp/evaluator.py") as process:
        yield process


def test_what_a_host_cannot_do_brings_it_home_with_its_sockets_and_keeps_it_there(home: Node, job: NodeProcess) -> None:
    at_home = ask(job, NAMESPACE)
    ask(job, "server = socket.create_server(('127.0.0.1', 0)); u = socket.socket(type=socket.SOCK_DGRAM); 0")
    for call, refusal in (
        ("s = socket.socket(type=socket.SOCK_RAW, proto=17)", "raw socket"),
        ("s = socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(17, 103, 500)", "option 103 of IPPROTO_UDP"),
        ("s = socket.create_server(('', 0)); s.setsockopt(6, socket.TCP_DEFER_ACCEPT, 1)", "option 9 of IPPROTO_TCP"),
        ("u.bind(('', 0)); u.setsockopt(0, socket.IP_ADD_MEMBERSHIP, bytes([239, 1, 2, 3, 127, 0, 0, 1]))", ""),
    ):
        migrate(home, job, 2)
        assert ask(job, f"{call}; {NAMESPACE}") == at_home
        assert ask(job, "socket.create_connection(server.getsockname()).close(); server.accept()[0].close()") == "None"
        if refusal:
            assert refusal in home.run(["migrate", str(job.pid), "2"], check=False).stderr
            ask(job, "s.close()")
    assert "030201EF" in home.run(["cat", "/proc/net/igmp"]).stdout


def test_ipv6_sockets_made_away_keep_their_options_and_names(home: Node, job: NodeProcess) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py") as peer:
        port = ask(peer, "server = socket.create_server(('::1', 0), family=socket.AF_INET6); server.getsockname()[1]")
        migrate(home, job, 2)
        ask(job, "six = socket.create_server(('::', 0), family=socket.AF_INET6); 0")
        ask(job, "four = socket.create_server(('', six.getsockname()[1])); 0")
        ask(job, f"client = socket.create_connection(('::1', {port})); client.setsockopt(0, socket.IP_TOS, 16)")
        state = "[s.getsockname() for s in (six, four, client)], client.getpeername(), client.getsockopt(0, 1)"
        before = ask(job, state)
        migrate(home, job, 3)
        assert ask(job, state) == before
        assert json.loads(home.run(["migrate", "--json", str(job.pid), "home"]).stdout)["data"]["in_place"]
        assert ask(job, state) == before
        assert ask(job, "[s.getsockopt(41, socket.IPV6_V6ONLY) for s in (six, client)]") == "[1, 0]"


def test_data_sent_to_itself_can_be_read_at_once(home: Node, job: NodeProcess) -> None:
    migrate(home, job, 2)
    ask(job, "pairs = [connected_pair(host) for host in ('127.0.0.1', '::1')]; 0")
    late = "[late_bytes(*ends) for pair in pairs for ends in (pair, pair[::-1])]"
    assert ask(job, late) == "[0, 0, 0, 0]"
    ask(job, "closed, left = connected_pair('127.0.0.1'); closed.close()")
    migrate(home, job, 3)
    assert ask(job, late) == "[0, 0, 0, 0]"
    assert ask(job, "left.recv(1), left.send(b'the first write to a closed peer succeeds') > 0") == "(b'', True)"


def test_listening_fails_if_home_has_given_the_port_away(home: Node, job: NodeProcess) -> None:
    migrate(home, job, 2)
    port = ask(job, "s = socket.socket(); s.bind(('127.0.0.1', 0)); s.getsockname()[1]")
    with start(home, PYTHON, "/tmp/evaluator.py") as other:
        assert ask(other, f"s = socket.create_server(('127.0.0.1', {port})); 0") == "0"
        assert ask(job, "s.listen()") == "[Errno 98] Address already in use"
