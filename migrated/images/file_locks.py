"""Locks on files in CRIU's images.

A guest's kernel does not know the locks that home keeps for it, so a dump over there misses them; they are added here,
and the restore takes them again.  Field numbers and flags are those of criu 4.2.1, images/file-lock.proto.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from migrated.core.file_locks import FLOCK, OPEN_FILE, POSIX, TO_THE_END, FileLock
from migrated.images.codec import HEADER_BYTES, write_varint

_NAME = "filelocks.img"
_HEADER = struct.pack("<II", 0x54564319, 0x54323616)
_FLAGS = {POSIX: 1, FLOCK: 2, OPEN_FILE: 4}


def with_file_locks(images: dict[str, bytes], locks: Iterable[FileLock]) -> dict[str, bytes]:
    """The images and in them these locks, too."""
    return images | {_NAME: images.get(_NAME, _HEADER) + b"".join(map(_entry, locks))}


def has_file_locks(images: dict[str, bytes]) -> bool:
    """Whether there is a lock in the images."""
    return len(images.get(_NAME, b"")) > HEADER_BYTES


def _entry(lock: FileLock) -> bytes:
    length = 0 if lock.end >= TO_THE_END else lock.end - lock.start + 1
    values = (_FLAGS[lock.kind], lock.type, lock.pid, lock.fd, lock.start, length)
    message = b"".join(bytes([number << 3]) + write_varint(value) for number, value in enumerate(values, 1))
    return struct.pack("<I", len(message)) + message
