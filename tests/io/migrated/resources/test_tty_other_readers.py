"""Finding other readers of a terminal, which the tmux server is for its client."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from migrated.resources.tty.other_readers import reader_elsewhere
from migrated.survey.check import survey

pytestmark = pytest.mark.root

LIMIT_S = 30.0
WAITS = "import select; e = select.epoll(); e.register(0, select.EPOLLIN); e.poll()"
SLEEPS = "import time; time.sleep(1000)"


@pytest.fixture
def terminal() -> Iterator[int]:
    master, slave = os.openpty()
    yield slave
    os.close(slave)
    os.close(master)


def in_a_session_of_its_own(source: str, terminal: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen([sys.executable, "-c", source], stdin=terminal, start_new_session=True)


@pytest.mark.parametrize(("source", "reads"), [(WAITS, True), (SLEEPS, False)])
def test_another_session_counts_when_it_reads(terminal: int, source: str, *, reads: bool) -> None:
    client, server = in_a_session_of_its_own(SLEEPS, terminal), in_a_session_of_its_own(source, terminal)
    try:
        end = time.monotonic() + LIMIT_S
        while not _waits(server.pid) and time.monotonic() < end:
            time.sleep(0.01)
        assert reader_elsewhere(survey(client.pid)) == (server.pid if reads else None)
    finally:
        for process in (client, server):
            process.kill()
            process.wait()


def _waits(pid: int) -> bool:
    """Whether it is in epoll_wait or clock_nanosleep."""
    with open(f"/proc/{pid}/syscall") as file:
        return file.read().split()[0] in ("232", "281", "230")
