"""Descriptors can be passed wherever a process is, and moves change nothing that its descriptors report."""

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, read_line, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def _move(home: Node, child: str, to: int | str) -> None:
    home.run(["migrate", child, str(to)], user="om")


def _end(process: NodeProcess) -> None:
    assert process.stdin is not None
    process.stdin.close()
    assert process.wait() == 0


@pytest.mark.parametrize(("kind", "word"), [("STREAM", "call"), ("SEQPACKET", "send")])
def test_a_process_away_comes_home_to_pass_a_descriptor(home: Node, kind: str, word: str) -> None:
    with start(home, PYTHON, "/tmp/passer.py", kind, user="om") as parent:
        child = read_line(parent)
        _move(home, child, 2)
        assert ask(parent, "inside") == "through"
        assert ask(parent, "where") == "guest"
        assert ask(parent, word) == "through"
        assert ask(parent, "where") == "in place"
        _end(parent)


SENDS_A_FILE_TO_ITS_PARENT = """
import os, select, socket, tempfile
near, far = socket.socketpair()
if not os.fork():
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        os.pwrite(file.fileno(), b"through", 0)
        socket.send_fds(far, [b"."], [fd := os.open(file.name, os.O_RDONLY)])
        os.close(fd)
        far.recv(1)
    os._exit(0)
far.close()
select.select([near], [], [])
print("ready", flush=True)
input()
near.setblocking(False)
print(os.read(socket.recv_fds(near, 1, 1)[1][0], 9).decode(), flush=True)
input()
near.send(b".")
os.wait()
print("done", flush=True)
"""


def test_a_tree_stays_while_a_file_is_in_flight_between_its_processes(home: Node) -> None:
    with start(home, PYTHON, "-c", SENDS_A_FILE_TO_ITS_PARENT, user="om") as job:
        refused = home.run(["migrate", str(job.pid), "2"], user="om", check=False)
        assert ask(job, "receive") == "through"
        assert "is not received yet" in refused.stderr
        _move(home, str(job.pid), 2)
        assert ask(job, "end") == "done"
        _end(job)


@pytest.mark.slow
def test_moves_keep_flags_options_and_names(home: Node) -> None:
    with start(home, PYTHON, "/tmp/settings.py", user="om") as parent:
        child = read_line(parent)
        for word, place in (
            ("look", 2),
            ("set", "home"),
            ("open", 2),
            ("open", 3),
            ("unset", "home"),
            ("set", 2),
            ("settle", "home"),
            ("open", 3),
        ):
            assert ask(parent, word) == "[]", f"before the move to {place}"
            _move(home, child, place)
        assert ask(parent, "look") == "[]"
        _end(parent)
