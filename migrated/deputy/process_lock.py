"""The per-process lock, which gives one home shim and its children exclusive control of a process.

It is an flock on a file in the shim's directory on a tmpfs. Every child that can act on the process or on home's files
inherits it, so it becomes free only when all of them have exited. The file's single byte records whether the body has
had an effect at home; after that the original must never resume from its old state. The file survives the death of the
shim, but not a reboot.
"""

import contextlib
import fcntl
import mmap
import os
import time
from pathlib import Path
from typing import Protocol

from omprotocol.errors import MosixError

LOCK_NAME = "claim"
_POLL_S = 0.02


class ProcessLocked(MosixError):
    """Another shim, or a surviving child of one, holds the lock of the process."""

    def __init__(self, pid: int) -> None:
        super().__init__("busy", f"Process {pid} is being moved already.", 255)
        self.pid = pid


class JobLock(Protocol):
    """A shim's exclusive control of a process, with the record of its body's effects.

    `fd`: the descriptor that a child of the shim must keep to share the lock; -1 if there is none.
    """

    fd: int

    @property
    def had_effect(self) -> bool:
        """Whether the body has had an effect at home."""

    def effect(self) -> None:
        """Record that the body is about to have an effect at home."""

    def forget_effects(self) -> None:
        """Clear the record of effects, for a new body."""

    def release(self) -> None:
        """Let another shim take the process."""


class ProcessLock(JobLock):
    """A per-process lock that is held.  Children of the shim can record effects too."""

    def __init__(self, path: Path, fd: int) -> None:
        self._path = path
        self._memory = mmap.mmap(fd, 1)
        self.fd = fd

    @classmethod
    def take(cls, directory: Path, pid: int, timeout_s: float = 0.0) -> ProcessLock:
        """Take the lock in `directory` (created if missing), waiting up to `timeout_s`.

        Raises ProcessLocked, OSError.
        """
        path = directory / LOCK_NAME
        deadline = time.monotonic() + timeout_s
        while True:
            with contextlib.suppress(FileExistsError):  # exist_ok would still raise if it is removed concurrently
                directory.mkdir(mode=0o700, parents=True)
            try:
                fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            except FileNotFoundError:
                continue  # its last holder has just removed the directory
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if _is_at(path, fd):
                    if os.fstat(fd).st_size == 0:
                        os.ftruncate(fd, 1)
                    return cls(path, fd)
            except BlockingIOError:
                if time.monotonic() > deadline:
                    os.close(fd)
                    raise ProcessLocked(pid) from None
            os.close(fd)
            time.sleep(_POLL_S)

    @property
    def had_effect(self) -> bool:
        return self._memory[0] != 0

    def effect(self) -> None:
        if not self._memory.closed:
            self._memory[0] = 1

    def forget_effects(self) -> None:
        self._memory[0] = 0

    def release(self) -> None:
        """Release the lock and remove its file, and the directory too if it is empty.

        Children that still hold the lock are left with an unlinked file, which blocks nothing.
        """
        with contextlib.suppress(OSError):
            self._path.unlink()
            self._path.parent.rmdir()
        self._memory.close()
        os.close(self.fd)


def is_free(directory: Path) -> bool:
    """Whether no process holds the lock in `directory`."""
    try:
        fd = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        return True
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    finally:
        os.close(fd)
    return True


def _is_at(path: Path, fd: int) -> bool:
    """Whether `path` still names the file open at `fd`; the previous holder unlinks it on release."""
    try:
        there, ours = path.stat(), os.fstat(fd)
    except FileNotFoundError:
        return False
    return (there.st_dev, there.st_ino) == (ours.st_dev, ours.st_ino)
