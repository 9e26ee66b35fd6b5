"""The lock file `.FILE.lock`, by which a running job keeps other jobs from its checkpoint FILE.

The checkpoint itself cannot carry the lock: it does not exist before the first save, and each save replaces it.  The
lock file names the job's process and node.  A lock file that nobody has locked, as after a power cut, means nothing.
"""

import contextlib
import fcntl
import os
import socket
import time
from pathlib import Path

from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

MAGIC = b"openMosix checkpoint "
"""Begins a checkpoint of any version."""
_CLEANING_UP_S, _POLL_S, _OWNER_BYTES = scaled(60.0), 0.02, 256


class CheckpointClaim:
    """Holds the lock, at first for the calling process.  A fork shares it.

    The constructor waits for the saver of a job that has just ended.  It raises OSError, and MosixError with a clause.
    """

    def __init__(self, path: str) -> None:
        self._lock_path = _lock_path(path)
        deadline = time.monotonic() + _CLEANING_UP_S
        while (owner := self._try_lock()) is not None:
            if _may_be_running(owner) or time.monotonic() > deadline:
                raise _in_use(owner)
            time.sleep(_POLL_S)

    def assign(self, pid: int) -> None:
        """Name `pid` as the job."""
        os.pwrite(self.fd, _owner(pid).encode().ljust(_OWNER_BYTES), 0)

    def release(self) -> None:
        """Remove the lock file, unless the user has removed it already."""
        if self._is_current():
            os.unlink(self._lock_path)
        os.close(self.fd)

    def _try_lock(self) -> str | None:
        """Returns None after a success, and otherwise the owner as far as it is known."""
        self.fd = os.open(self._lock_path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        if (owner := _owner_if_locked(self.fd, fcntl.LOCK_EX)) is None and self._is_current():
            self.assign(os.getpid())
            return None
        os.close(self.fd)
        return owner or ""

    def _is_current(self) -> bool:
        with contextlib.suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self.fd), os.stat(self._lock_path))
        return False


def require_unclaimed(path: str, pid: int) -> None:
    """Raise MosixError, with a clause, if a running job other than `pid` is saved to `path`.  Raises OSError too."""
    with contextlib.suppress(FileNotFoundError), open(_lock_path(path), "rb") as lock:
        owner = _owner_if_locked(lock.fileno(), fcntl.LOCK_SH)
        if owner and owner != _owner(pid) and _may_be_running(owner):
            raise _in_use(owner)


def is_checkpoint(path: str) -> bool:
    """Whether it is a regular file that begins as a checkpoint does.  Raises OSError."""
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return file.read(len(MAGIC)) == MAGIC


def is_lock_file(path: str) -> bool:
    """Whether it has the name of such a lock file."""
    return Path(path).match(".*.lock")


def _lock_path(path: str) -> str:
    directory, name = os.path.split(os.path.realpath(path))
    return os.path.join(directory, f".{name}.lock")


def _owner(pid: int) -> str:
    return f"{pid} on {socket.gethostname()}"


def _owner_if_locked(fd: int, how: int) -> str | None:
    try:
        fcntl.flock(fd, how | fcntl.LOCK_NB)
    except BlockingIOError:
        return os.pread(fd, _OWNER_BYTES, 0).decode(errors="replace").strip()
    return None


def _may_be_running(owner: str) -> bool:
    pid, _, host = owner.partition(" on ")
    if host != socket.gethostname():
        return bool(owner)
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())  # that of a zombie is empty
    return False


def _in_use(owner: str) -> MosixError:
    return MosixError("running", f"the job of this file is still there, as process {owner}, or a save is not over")
