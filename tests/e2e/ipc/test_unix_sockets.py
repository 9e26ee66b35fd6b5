"""Programs away talk with servers and logs of their home through unix sockets."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start
from tests.support.fault_lab import failing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

NAMESPACE = "os.readlink('/proc/self/ns/net')"
CALL = """
import socket, sys
calling = socket.socket(socket.AF_UNIX)
calling.connect(sys.argv[1])
calling.send(b"hello\\n")
print(calling.recv(9).decode(), end="")
"""


def test_streams_logs_and_commands_reach_home_from_every_node(home: Node) -> None:
    path = "/tmp/talks"
    with (
        start(home, PYTHON, "/tmp/unix_server.py", path) as server,
        start(home, PYTHON, "/tmp/unix_client.py", path, user="om") as client,
    ):
        assert ask(client, "call before") == "called"
        migrate(home, client, 2, "om")
        migrate(home, client, "home", "om")
        assert ask(client, "serve") == "serves"
        for place in (2, 3, "home", 2, "home"):
            migrate(home, client, place, "om")
            assert ask(client, f"call at-{place}") == "called"
            for name in ("before", f"at-{place}"):
                assert ask(client, f"say {name} {name}") == name.upper()
            assert home.run([PYTHON, "-c", CALL, path + ".own"]).stdout == "HELLO\n"
        migrate(home, client, 2, "om")
        assert ask(client, "logger from-away") == "0"
        assert read_line(server).endswith("from-away")
        assert client.stdin is not None
        client.stdin.close()
        assert client.wait() == 0
        assert read_line(server) == "hung up"


def test_a_connect_away_has_the_outcome_and_the_pid_that_it_has_at_home(home: Node) -> None:
    with (
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as server,
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as client,
    ):
        migrate(home, client, 2)
        away = ask(client, NAMESPACE)
        for kind, name in (("STREAM", "/tmp/outcome"), ("STREAM", "\0outcome"), ("SEQPACKET", "/tmp/outcome-packets")):
            new = f"s = socket.socket(socket.AF_UNIX, socket.SOCK_{kind})"
            ask(server, f"{new}; s.bind({name!r})")
            assert ask(client, f"{new}; s.connect({name!r})") == "[Errno 111] Connection refused"
            ask(server, "s.listen()")
            assert (
                ask(client, f"s.connect({name!r}); s.send(b'hi'); os.fsdecode(s.getpeername()) == {name!r}") == "True"
            )
            peer = "(one := s.accept()[0]).recv(9), struct.unpack('3i', one.getsockopt(1, socket.SO_PEERCRED, 12))[0]"
            assert ask(server, peer) == f"(b'hi', {client.pid})"
        assert ask(client, NAMESPACE) == away


@pytest.mark.slow
def test_no_connection_is_refused_because_the_client_is_moved(home: Node) -> None:
    home.run(["mkdir", "-p", "/tmp/many"], user="om")
    with (
        start(home, PYTHON, "/tmp/caller.py", "serve", "/tmp/many", user="om"),
        start(home, PYTHON, "/tmp/caller.py", "call", "/tmp/many", user="om") as caller,
    ):
        for place in (2, 3, "home", 3, "home"):
            assert ask(caller, "begin") == "calls"
            migrate(home, caller, place, "om")
            assert ask(caller, "end") == "[]", f"on the way to {place}"


PAIRS = """import os, socket, struct, sys
peer = lambda end: struct.unpack("3i", end.getsockopt(1, socket.SO_PEERCRED, 12))[0]
print("ready", flush=True)
for line in iter(sys.stdin.readline, ""):
    print(eval(line), flush=True)
"""


def test_a_pair_names_its_maker_as_the_peer_after_a_return(home: Node) -> None:
    with start(home, PYTHON, "-c", PAIRS, user="om") as job:
        ask(job, "(early := socket.socketpair())")
        migrate(home, job, 2)
        ask(job, "(late := socket.socketpair(type=socket.SOCK_DGRAM)), late[0].send(b'unread')")
        migrate(home, job, "home")
        assert ask(job, "set(map(peer, (*early, *late))), late[1].recv(9)") == f"({{{job.pid}}}, b'unread')"


def test_a_pair_names_a_maker_outside_the_tree_after_a_return(home: Node) -> None:
    """The parent has closed its copies.  A return fails before one succeeds."""
    parent = f"""import os, select, socket
(a, b), (c, d), (e, f) = pairs = [socket.socketpair() for _ in range(3)]
a.send(b'read away, '), c.send(b'read away'), (loop := select.epoll()).register(b, select.EPOLLIN)
if not os.fork():
    exec({PAIRS!r})
[one.close() for one in (loop, *sum(pairs, ()))], os.close(0), os.wait()
"""
    with start(home, PYTHON, "-c", parent, user="om") as job:
        worker = ask(job, "os.getpid()")
        home.wait_for(lambda: not home.path_of(f"/proc/{job.pid}/fd/0").is_symlink(), "the parent's closes")
        for place in ("2", "3"):
            home.run(["migrate", worker, place])
        ask(job, "b.recv(99), d.recv(99), a.send(b'unread'), a.shutdown(1), c.send(b'p'), e.close()")
        with failing(home, f"home-last-step-{worker}"):
            assert home.run(["migrate", worker, "home"], check=False).returncode
        home.run(["migrate", worker, "home"])
        assert ask(job, "set(map(peer, (a, b, c, d, f)))") == f"{{{job.pid}}}"
        assert ask(job, "loop.poll(0) == [(b.fileno(), select.EPOLLIN)]") == "True"
        got = ask(job, "[end.recv(99, socket.MSG_DONTWAIT) for end in (b, b, d, f)]")
        assert got == "[b'unread', b'', b'p', b'']"
        assert ask(job, "c.close() or d.recv(9, socket.MSG_DONTWAIT)") == "b''"


def test_a_connection_within_the_tree_names_both_its_ends_after_a_return(home: Node) -> None:
    client = (
        "s.close(), (c := socket.socket(1)).connect('/tmp/within'), [c.send(b'%d' % peer(c)) for _ in c.makefile()]"
    )
    with start(home, PYTHON, "-c", PAIRS, user="om") as job:
        ask(job, "(s := socket.socket(1)).bind('/tmp/within'), s.listen()")
        child = ask(job, f"os.fork() or ({client}, os._exit(0))")
        ask(job, "(a := s.accept()[0]), s.close()")
        for place in (2, "home", 2, "home"):
            migrate(home, job, place)
            assert ask(job, r"peer(a), a.send(b'\n') and int(a.recv(9))") == f"({child}, {job.pid})"
        assert ask(job, "a.close() or os.wait()[1]") == "0"


def test_a_pair_for_packets_stays_at_home_with_its_empty_packets(home: Node) -> None:
    """A move would miss both: a peek has hidden the first, and the last looks like the end."""
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        at_home = ask(job, NAMESPACE)
        migrate(home, job, 2)
        assert ask(job, f"a, b = socket.socketpair(type=socket.SOCK_SEQPACKET); {NAMESPACE}") == at_home
        ask(job, "b.setsockopt(1, socket.SO_PASSCRED, 1), [*map(a.send, (b'', b'a', b''))], a.shutdown(socket.SHUT_WR)")
        assert ask(job, "b.recv(9, socket.MSG_PEEK)") == "b''"
        assert "it has both ends" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        taken = "[(data, len(sender)) for data, sender, *_ in (b.recvmsg(9, 99) for _ in range(4))]"
        assert ask(job, taken) == "[(b'', 1), (b'a', 1), (b'', 1), (b'', 0)]"
        ask(job, "a.close(), b.close()")
        migrate(home, job, 2)


def test_rustc_makes_its_pair_for_packets_away(home: Node) -> None:
    folder = home.run(["mktemp", "-d"], user="om").stdout.strip()
    home.run(["cp", PYTHON, f"{folder}/rustc"], user="om")
    with start(home, f"{folder}/rustc", "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        away = ask(job, NAMESPACE)
        assert ask(job, f"a, b = socket.socketpair(type=socket.SOCK_SEQPACKET); a.send(b'error'); {NAMESPACE}") == away
        migrate(home, job, "home")
        assert ask(job, "b.recv(9)") == "b'error'"


def test_a_job_connects_to_its_own_listener_without_a_recall(home: Node) -> None:
    connect = "(c := socket.socket(socket.AF_UNIX)).connect('/tmp/own-listener')"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, "s = socket.socket(socket.AF_UNIX); s.bind('/tmp/own-listener'); s.listen(); s.setblocking(False)")
        migrate(home, job, 2)
        away = ask(job, NAMESPACE)
        for _ in range(20):
            assert ask(job, f"{connect}; c.send(b'hi'); (a := s.accept()[0]).recv(9)") == "b'hi'"
        assert ask(job, "struct.unpack('3i', a.getsockopt(1, socket.SO_PEERCRED, 12))[0]") == str(job.pid)
        assert ask(job, f"first = c; a.send(b'back'); {connect}; c.send(b'waits')") == "5"
        assert ask(job, NAMESPACE) == away
        for place in (3, "home"):
            migrate(home, job, place)
        assert ask(job, "first.recv(9), s.accept()[0].recv(9)") == "(b'back', b'waits')"
        assert ask(job, "first.close(); a.recv(9)") == "b''"
