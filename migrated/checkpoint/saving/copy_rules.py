"""Decides which large files a checkpoint stores: all that can be reflinked, and others up to the user's limit."""

import contextlib
import fcntl
import os
import shutil
import struct
import tempfile
from typing import BinaryIO, Final

from migrated.checkpoint.saving.environment import readable_environment
from omprotocol.errors import MosixError

LIMIT_VARIABLE: Final = "OPENMOSIX_CHECKPOINT_COPY_MB"
_DEFAULT_LIMIT_MIB: Final = 1024
_FICLONERANGE, _CLONE_RANGE = 0x4020_940D, struct.Struct("qQQQ")


class CopyRules:
    """The rules for a checkpoint of the job `pid` in `directory`.  The constructor raises MosixError, OSError."""

    def __init__(self, pid: int, directory: str) -> None:
        self._directory, self._limit_mib = directory, _limit_mib(pid)
        self.limit_bytes = self._limit_mib << 20

    def room_bytes(self) -> int:
        """How much of the job's closed temporary files may be copied."""
        return min(self.limit_bytes, shutil.disk_usage(self._directory).free // 2)

    def reflink(self, fd: int, length: int = 0) -> BinaryIO | None:
        """A nameless file that shares the blocks of `fd`, or only its first `length` bytes.

        None if `fd` is on another file system than the checkpoint, or if the file system has no reflinks.
        """
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            clone = opened.enter_context(tempfile.TemporaryFile(dir=self._directory))
            fcntl.ioctl(clone, _FICLONERANGE, _CLONE_RANGE.pack(fd, 0, length, 0))
            opened.pop_all()
            return clone
        return None

    def why_no_copy(self, status: os.stat_result) -> str:
        """A clause that says why this file is too large to be copied; "" if it is not.  Holes do not count."""
        data_bytes = min(status.st_size, status.st_blocks * 512)
        size = f"its {-(-data_bytes >> 20)} MiB"
        if data_bytes > self._limit_mib << 20:
            return f"{size} exceed the limit of {self._limit_mib} MiB, which {LIMIT_VARIABLE} sets"
        if 2 * data_bytes > shutil.disk_usage(self._directory).free:  # a full disk would harm the job
            return f"{size} would take more than half of the free space in {self._directory}"
        return ""


def _limit_mib(pid: int) -> int:
    """The setting of the saving command, or else that of the job, which keeps it across restarts."""
    entries = (entry.partition("=") for entry in readable_environment(pid))
    text = os.environ.get(LIMIT_VARIABLE) or next((value for name, _, value in entries if name == LIMIT_VARIABLE), "")
    if text and not text.isdecimal():
        raise MosixError("usage", f"{LIMIT_VARIABLE} must be a number of MiB, not {text!r}")
    return int(text or _DEFAULT_LIMIT_MIB)
