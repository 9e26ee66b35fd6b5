"""Digests and durability of the job's own files."""

from __future__ import annotations

import hashlib
import os
from typing import Final

_CHUNK_BYTES: Final = 1 << 20
KERNEL_FILES: Final = ("/proc/", "/sys/")
"""These have no contents that could be compared or stored."""


def digest_of(fd: int, size: int) -> bytes:
    """The SHA-256 of the first `size` bytes, or of all if there are fewer."""
    digest, at = hashlib.sha256(), 0
    while data := os.pread(fd, min(size - at, _CHUNK_BYTES), at):
        digest.update(data)
        at += len(data)
    return digest.digest()


def sync_path(path: str) -> None:
    """fsync(2) a file or a directory."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
