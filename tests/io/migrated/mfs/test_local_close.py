"""A close waits for home only if home has something to do for it."""

import errno
import fcntl
import os
import resource
import signal
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.locks import Locks
from tests.support.mfs_lab import AWAY, HOME, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
AS_FOR_A_GUEST = ServerConfig(ServerMode.BODY)


def test_closing_needs_no_answer_and_still_reaches_home(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "old").touch()
        with mounted(options=AS_FOR_A_GUEST, locks=Locks()) as lab:
            files = [os.open(AWAY / "new", os.O_CREAT | os.O_WRONLY), os.open(AWAY / "old", os.O_RDONLY)]
            os.kill(lab.server_pid, signal.SIGSTOP)
            for fd in files:
                os.close(fd)
            os.kill(lab.server_pid, signal.SIGCONT)
            for name in ("new", "old"):
                with open(HOME / name) as file:  # a write lease is granted only to the sole user of a file
                    eventually(lambda file=file: gets_lease(file.fileno()), f"the close of {name}")

    in_lab(tmp_path, work)


def gets_lease(fd: int) -> bool:
    try:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except BlockingIOError:
        return False
    return True


def test_a_close_releases_record_locks_before_it_returns(tmp_path: Path) -> None:
    def work() -> None:
        with mounted(options=AS_FOR_A_GUEST, locks=Locks()), open(AWAY / "file", "w") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            with open(HOME / "file", "w") as other:
                with pytest.raises(BlockingIOError):
                    fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.close(os.dup(file.fileno()))
                fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)

    in_lab(tmp_path, work)


@pytest.mark.parametrize("size", [10, 200_000])
def test_a_failed_write_is_reported_by_the_close_at_the_latest(tmp_path: Path, size: int) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0, "size=2g")  # enough room for write-behind
        with mounted(options=AS_FOR_A_GUEST, locks=Locks()) as lab:
            resource.prlimit(lab.server_pid, resource.RLIMIT_FSIZE, (0, 0))
            fd = os.open(AWAY / "file", os.O_CREAT | os.O_WRONLY)
            with pytest.raises(OSError, match=os.strerror(errno.EFBIG)), open(fd, "wb", buffering=0) as file:
                file.write(bytes(size))

    in_lab(tmp_path, work)
