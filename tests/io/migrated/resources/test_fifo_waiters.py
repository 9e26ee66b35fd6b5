"""The search for calls that wait at a FIFO does not disturb the creation of a file."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from migrated.linux.seccomp_notify import OPENAT
from migrated.probe.status import syscalls_of_threads
from migrated.resources.pipes.fifo_open_waiters import fifo_openings
from tests.support.mfs_lab import AWAY, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]


def test_a_name_that_is_being_created_is_not_looked_up(tmp_path: Path) -> None:
    """The file server is stopped, so a lookup would block."""

    def work() -> None:
        with mounted() as lab, ThreadPoolExecutor() as threads:
            os.kill(lab.server_pid, signal.SIGSTOP)
            with subprocess.Popen(["sh", "-c", f": >{AWAY}/new"]) as shell:
                try:
                    eventually(lambda: [call.number for _, call in syscalls_of_threads(shell.pid)] == [OPENAT], "open")
                    assert threads.submit(fifo_openings, [shell.pid], set()).result(timeout=10) == {}
                finally:
                    os.kill(lab.server_pid, signal.SIGCONT)

    in_lab(tmp_path, work)
