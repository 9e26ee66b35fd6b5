"""Open files that a process shares with one at home: its epoll entries for them last, and it takes no input in vain."""

import contextlib
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SET_UP = {
    "pipe": "peer, shared = map(open, os.pipe(), 'rw')",
    "terminal": "peer, shared = map(open, os.openpty(), 'rw')",
    "unix": "shared, peer = socket.socketpair()",
    "tcp": "shared, peer = connected_pair('127.0.0.1')",
    "udp": "shared, peer = (socket.socket(type=2) for _ in 'ab'); shared.bind(('127.0.0.1', 0)); "
    "peer.connect(shared.getsockname())",
    "tcp listener": "shared, peer = socket.create_server(('127.0.0.1', 0)), socket.socket()",
    "unix listener": "shared, peer = socket.socket(1), socket.socket(1); shared.bind(f'/tmp/shared-{os.getpid()}'); "
    "shared.listen()",
}
"""Each makes the file `shared`, and a `peer` for it."""


class Family:
    """A parent that stays at home, and its child.  Both have `shared`.  The child answers until `leave`."""

    def __init__(self, home: Node, process: NodeProcess) -> None:
        self.home, self.process = home, process
        self.pid = int(ask(process, "os.getpid() if not (child := os.fork()) else os.wait()[1]"))

    def ask(self, line: str) -> str:
        return ask(self.process, line)

    def move(self, to: str) -> str:
        """The refusal, if any."""
        return self.home.run(["migrate", str(self.pid), to], check=False).stderr

    @property
    def is_away(self) -> bool:
        return self.ask(IS_AWAY) == "True"

    def leave(self, last_line: str = "0") -> None:
        assert self.ask(f"{last_line}; os._exit(0)") == "0"


@contextlib.contextmanager
def family(home: Node, kind: str, before_fork: str = "0") -> Iterator[Family]:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as process:
        assert ask(process, f"{SET_UP[kind]}; {before_fork}; 0") == "0"
        made = Family(home, process)
        made.ask("peer.close()")
        yield made


@pytest.mark.parametrize("kind", ["pipe", "tcp", "terminal", slow("unix"), slow("udp")])
def test_a_watch_outlives_its_descriptor(home: Node, kind: str) -> None:
    with family(home, kind) as job:
        assert not job.move("2")
        job.ask("(watches := select.epoll()).register(fd := shared.fileno(), select.EPOLLOUT); shared.close()")
        assert job.is_away == (kind == "terminal")
        assert job.ask("watches.poll(0) == [(fd, select.EPOLLOUT)]") == "True"
        if kind == "terminal":
            assert "watches the closed descriptor" in job.move("3")
            assert not job.move("home")
        assert "watches the closed descriptor" in job.move("2")
        assert job.ask("watches.poll(0) == [(fd, select.EPOLLOUT)]") == "True"


def test_only_a_watch_of_its_own_on_a_shared_file_keeps_a_process_at_home(home: Node) -> None:
    with family(home, "pipe", "(inherited := select.epoll()).register(shared)") as job:
        job.ask("(watches := select.epoll()).register(shared)")
        assert f"shared with process {job.process.pid}" in job.move("2")
        job.ask("watches.unregister(shared)")
        assert not job.move("2")
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as alone:
        home.run(["migrate", str(alone.pid), "2"])
        assert ask(alone, "(watches := select.epoll()).register(0)") == "None"
        assert ask(alone, IS_AWAY) == "True"


@pytest.mark.parametrize(
    ("kind", "wait"),
    [
        ("unix", "select.select([shared], [], [])"),
        ("tcp", "shared.recv(99, socket.MSG_PEEK)"),
        slow("unix", "shared.recvmsg(99, 0, socket.MSG_PEEK)"),
        slow("tcp", "select.select([shared], [], [])"),
        ("udp", "select.select([shared], [], [])"),
    ],
)
def test_input_that_the_child_does_not_read_is_left_for_the_parent(home: Node, kind: str, wait: str) -> None:
    with family(home, kind, "peer.send(b'for the parent')") as job:
        assert not job.move("2")
        job.leave(wait)
        assert job.ask("shared.recv(99, socket.MSG_DONTWAIT)") == "b'for the parent'"


def test_a_child_that_blocks_in_a_read_stays_away_and_takes_only_its_share(home: Node) -> None:
    with family(home, "unix", "peer.send(b'child;parent')") as job:
        assert not job.move("2")
        assert job.ask("shared.recv(6)") == "b'child;'"
        assert job.is_away
        job.leave()
        assert job.ask("shared.recv(99, socket.MSG_DONTWAIT)") == "b'parent'"


def test_the_parents_output_on_a_connection_follows_that_of_its_child(home: Node) -> None:
    reads = "lambda: [(data.extend(one), libc.usleep(2000)) for one in iter(lambda: peer.recv(65536), b'')]"
    reader = f"import threading; data = bytearray(); (reader := threading.Thread(target={reads})).start()"
    with family(home, "tcp", reader) as job:
        assert not job.move("2")
        job.leave("shared.sendall(bytes(20_000_000))")
        job.ask("shared.sendall(b'end'); shared.close(); reader.join()")
        assert job.ask("data.index(b'end'), len(data)") == "(20000000, 20000003)"


def test_a_shared_connection_that_cannot_be_left_at_home_keeps_a_process_there(home: Node) -> None:
    with family(home, "tcp") as job:
        number = job.ask("os.dup(shared.fileno())")
        assert f"descriptor {number} is a TCP connection that a process that stays has too" in job.move("2")
        job.ask(f"os.close({number})")
        assert not job.move("2")


@pytest.mark.parametrize("kind", ["tcp listener", "unix listener"])
@pytest.mark.parametrize("is_blocking", [False, slow(True)])
def test_a_client_that_the_child_does_not_accept_is_left_for_the_parent(
    home: Node, kind: str, is_blocking: bool
) -> None:
    connect = f"shared.setblocking({is_blocking}); peer.connect(shared.getsockname()); peer.send(b'hello')"
    with family(home, kind, connect) as job:
        assert not job.move("2")
        job.leave("select.select([shared], [], [])")
        assert job.ask("shared.accept()[0].recv(99)") == "b'hello'"
