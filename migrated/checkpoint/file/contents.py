"""Digests, copies and durability of the job's own files."""

import errno
import hashlib
import os
from typing import Final

from omprotocol import linux_calls

_CHUNK_BYTES: Final = 1 << 20
KERNEL_FILES: Final = ("/proc/", "/sys/")
"""These have no contents that could be compared or stored."""
_TEMPORARY: Final = ("/tmp/", "/dev/shm/", "/run/user/")
_NO_COPY_IN_KERNEL: Final = errno.EXDEV, errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS


def is_temporary(path: str) -> bool:
    """Whether the path is below a directory that a reboot may empty."""
    return path.startswith(_TEMPORARY)


def copy_range(source: int, offset: int, target: int, target_offset: int, length: int) -> None:
    """Copy between two files.  A file system with reflinks shares the blocks that are aligned.  Raises OSError."""
    while length > 0:
        try:
            count = linux_calls.copy_file_range(source, target, length, offset, target_offset)
        except OSError as error:
            if error.errno not in _NO_COPY_IN_KERNEL:
                raise
            count = os.pwrite(target, os.pread(source, min(length, _CHUNK_BYTES), offset), target_offset)
        if not count:
            raise OSError(errno.EIO, "A file has become shorter while it was copied")
        offset, target_offset, length = offset + count, target_offset + count, length - count


def digest_of(fd: int, size: int) -> bytes:
    """The SHA-256 of the first `size` bytes, or of all if there are fewer."""
    digest, at = hashlib.sha256(), 0
    while data := os.pread(fd, min(size - at, _CHUNK_BYTES), at):
        digest.update(data)
        at += len(data)
    return digest.digest()
