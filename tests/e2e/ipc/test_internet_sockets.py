"""A move changes nothing about an internet socket; otherwise the process is refused or recalled."""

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


@pytest.mark.slow
def test_what_a_host_cannot_do_brings_it_home_with_its_sockets_and_keeps_it_there(home: Node, job: NodeProcess) -> None:
    at_home = ask(job, NAMESPACE)
    ask(job, "server = socket.create_server(('127.0.0.1', 0)); u = socket.socket(type=socket.SOCK_DGRAM); 0")
    for call, refusal in (
        ("s = socket.socket(type=socket.SOCK_RAW, proto=17)", "raw socket"),
        ("s = socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(17, 103, 500)", "with UDP_SEGMENT set"),
        ("s = socket.create_server(('', 0)); s.setsockopt(6, socket.TCP_DEFER_ACCEPT, 1)", "with TCP_DEFER_ACCEPT set"),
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
        ask(job, "four = socket.create_server(('', 0)); 0")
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


@pytest.fixture
def peer(home: Node, job: NodeProcess) -> Iterator[NodeProcess]:
    """A server at home.  In `job`, `connect()` makes a connection to it."""
    with start(home, PYTHON, "/tmp/evaluator.py") as process:
        address = ask(process, "server = socket.create_server(('127.0.0.1', 0)); server.getsockname()")
        ask(job, f"connect = lambda: socket.create_connection({address}); 0")
        yield process


def test_options_move_or_reach_the_real_socket_and_a_recall_names_any_other(
    home: Node, job: NodeProcess, peer: NodeProcess
) -> None:
    ask(job, "old = connect(); old.setsockopt(6, 36, 1)")  # TCP_INQ, as gRPC sets it
    migrate(home, job, 2)
    ask(job, "new = connect(); [one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1) for one in (old, new)]")
    home.wait_for(lambda: home.run(["ss", "-tno"]).stdout.count("keepalive,1") >= 2, "keepalive at home")
    ask(peer, "end = server.accept()[0]; end.send(b'abc')")
    assert ask(job, "old.recvmsg(1, 99)[1] == [(6, 36, struct.pack('i', 2))]") == "True"
    logged = len(home.log())
    ask(job, "new.setsockopt(6, socket.TCP_MAXSEG, 999)")
    migrate(home, job, 2)
    ask(job, "libc.ioctl(os.open('/tmp', 0), 0x8008_6601, bytes(8))")
    for why in ("set TCP_MAXSEG on a socket", "use the ioctl FS_IOC_GETFLAGS"):
        home.wait_for(lambda why=why: why in home.log()[logged:], why)


def test_urgent_data_arrives_in_both_directions(home: Node, job: NodeProcess, peer: NodeProcess) -> None:
    receive = "select.select([], [], [end], 30) and end.recv(1, socket.MSG_OOB)"
    ask(job, "end = connect(); 0"), ask(peer, "end = server.accept()[0]; 0")
    for sender, receiver in ((job, peer), (peer, job)):
        migrate(home, job, 2)
        ask(sender, "end.send(b'!', socket.MSG_OOB)")
        assert ask(receiver, receive) == "b'!'"


def test_a_reset_that_is_unread_at_a_move_stays_a_reset(home: Node, job: NodeProcess, peer: NodeProcess) -> None:
    reset = "end = server.accept()[0]; end.send(b'part'); end.setsockopt(1, socket.SO_LINGER, struct.pack('2i', 1, 0))"
    for is_away, target in ((False, "2"), (True, "home")):
        if is_away:
            migrate(home, job, 2)
        ask(job, "end = connect(); 0"), ask(peer, reset), ask(job, "select.select([end], [], [])")
        ask(peer, "end.close()")
        ask(job, "watch = select.poll(); watch.register(end, 0); watch.poll()")
        moved = home.run(["migrate", str(job.pid), target], check=is_away)
        assert ("with a reset to read first" in moved.stderr) != is_away
        assert [ask(job, "end.recv(9)") for _ in range(2)] == ["b'part'", "[Errno 104] Connection reset by peer"]


@pytest.mark.parametrize(
    ("closing", "end"),
    [("end.close()", "b''"), ("end.setsockopt(1, 13, struct.pack('2i', 1, 0)); end.close()", "reset by peer")],
    ids=["close", "abort"],
)
def test_an_answer_can_be_read_after_a_send_has_failed(
    home: Node, job: NodeProcess, peer: NodeProcess, closing: str, end: str
) -> None:
    """As when a server refuses an upload.  The answer is more than the job's first window."""
    migrate(home, job, 2)
    ask(job, "end = connect(); 0"), ask(peer, "end = server.accept()[0]; end.sendall(bytes(300_000))")
    home.wait_for(lambda: ask(peer, "__import__('fcntl').ioctl(end, 0x5411, bytes(4)) == bytes(4)") == "True", "acks")
    ask(peer, closing), ask(job, "[(end.send(b'late'), libc.usleep(100_000)) for _ in range(3)]")
    assert ask(job, "len(end.recv(300_000, socket.MSG_WAITALL))") == "300000"
    assert end in ask(job, "end.recv(1)")


def test_a_job_that_only_sends_learns_of_a_reset(home: Node, job: NodeProcess, peer: NodeProcess) -> None:
    migrate(home, job, 2)
    ask(job, "end = connect(); 0"), ask(peer, "end = server.accept()[0]; end.sendall(bytes(300_000)); end.close()")
    assert ask(job, "end.sendall(bytes(100_000_000))").startswith(("[Errno 32]", "[Errno 104]"))
