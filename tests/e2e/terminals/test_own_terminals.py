"""The unread bytes of a process's own pseudo-terminal are read once, and as they were."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.fault_lab import held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
OPEN = (
    "master, slave = os.openpty(); "
    "reads = lambda fd: [os.read(fd, 999) for _ in iter(lambda: select.select([fd], [], [], 0)[0], [])]; 0"
)
WRITE = r"os.write(slave, b'out\n'), os.write(master, b'in\nno\4\4half'), select.select([slave], [], [])"
WRITTEN = str(([b"in\n", b"no", b"", b"halt\n"], b"out\r\nin\r\nnohalf\b \bt\r\n"))
NOTHING = str(([b"t\n"], b"t\r\n"))
FORK = "(ends := os.pipe()), os.fork() or (os.close(ends[1]), os.read(ends[0], 1), os._exit(0))"
"""The child has the terminal too, and ends with its parent."""


def read(job: NodeProcess) -> str:
    """Waits for the end of the last line, and its echo."""
    wait = r"os.write(master, b'\x7ft\n'); lines = []; "
    wait += r"[lines.append(os.read(slave, 999)) for _ in iter(lambda: b''.join(lines).endswith(b't\n'), True)]"
    return ask(job, f"{wait}; lines + reads(slave), b''.join(reads(master))")


def test_unread_bytes_go_along_on_every_move(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, OPEN), ask(job, FORK), ask(job, WRITE)
        migrate(home, job, 2)
        assert read(job) == WRITTEN
        migrate(home, job, "home")
        assert read(job) == NOTHING
        ask(job, WRITE)
        for node in (2, 3, "home"):
            migrate(home, job, node)
        assert read(job) == WRITTEN


def test_unread_bytes_stay_when_a_move_fails(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job, ThreadPoolExecutor(1) as thread:
        ask(job, OPEN), ask(job, WRITE)
        with held(home, "home-dumped") as reached:
            move = thread.submit(home.run, ["migrate", str(job.pid), "2"], check=False)
            home.run(["kill", "-KILL", str(reached())])
        assert move.result().returncode
        assert read(job) == WRITTEN
