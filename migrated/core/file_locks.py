"""File locks, and the messages by which a file server asks the home shim about the locks of the original process.

Pure: encodes and decodes datagrams.  Both ends are openMosix processes on the same node.
"""

import enum
import struct
from typing import Final

import msgspec

READ, WRITE, NONE = 0, 1, 2
"""F_RDLCK, F_WRLCK and F_UNLCK."""
OFD_GETLK, OFD_SETLK = 36, 37
"""F_OFD_GETLK and F_OFD_SETLK, which the fcntl module has no names for."""
TO_THE_END: Final = (1 << 63) - 1
"""The last byte of a lock that extends to the end of the file, however the file grows."""
FLOCK_QUERY: Final = 0x7F6F_4D6F_7366_6C6B
"""With F_OFD_GETLK for the byte at this offset, a guest shim asks a file server what holds the lock of an open file.

The answer is NONE, or has a `holder_number` as its offset: with WRITE that of a descriptor of the server, whose PID is
given as 0; with READ that of a deputy's, or 0 for a file that a placed job has inherited.  An older server repeats
FLOCK_QUERY.
"""
POSIX, FLOCK, OPEN_FILE = "POSIX", "FLOCK", "OFDLCK"
"""Lock kinds as named in /proc/PID/fdinfo: POSIX record locks, flock(2), and open file description locks."""
_DATABASE_BYTES: Final = range(1 << 30, (1 << 30) + 512)
_STRUCT: Final = struct.Struct("=hh4xqqi4x")


class FileLock(msgspec.Struct, frozen=True, array_like=True):
    """A lock on bytes `start` to `end`, both included, and the descriptor of process `pid` through which it is held."""

    pid: int
    fd: int
    kind: str
    type: int
    start: int = 0
    end: int = TO_THE_END


class LockTarget(msgspec.Struct, frozen=True):
    """The descriptor through which a body is about to take a record lock, with its open(2) flags and its file.

    `pid_in_jail`: for a placed job, the PID by which the file server knows the body.
    """

    fd: int
    flags: int
    inode: int
    path: bytes
    pid_in_jail: int = 0


class LockOperation(enum.IntEnum):
    """The operation of a lock request.

    HELD: does the original hold this lock, which a copy is taking during its restore?  Every record lock is reported as
    POSIX, because the host's kernel does not pass on the kind.
    SHARED: which descriptor of the original corresponds to this file, which the copy has had open since its restore?
    CHANGE: have the original take, convert or release a lock.
    TEST: which lock conflicts with this one?
    CLOSED: no process on the host has the file open any more.
    PROVIDED: which descriptor has the original got in order to take this new record lock?
    """

    HELD = 0
    SHARED = 1
    CHANGE = 2
    TEST = 3
    CLOSED = 4
    PROVIDED = 5


class LockRequest(msgspec.Struct, frozen=True, array_like=True):
    """A lock request for the file with this device and inode.  `lock.fd` is the original's descriptor, or -1."""

    number: int
    asked: LockOperation
    device: int
    inode: int
    lock: FileLock
    waits: bool = False


class LockReply(msgspec.Struct, frozen=True, array_like=True):
    """The reply to the request with the same `number`.

    `error`: an errno, or 0 for success.  `lock`: the lock as the original holds it, or the conflicting one.  `left`:
    whether the original still holds any lock on the file.
    """

    number: int
    error: int = 0
    lock: FileLock | None = None
    left: bool = True


pack = msgspec.msgpack.Encoder().encode
unpack_lock_request = msgspec.msgpack.Decoder(LockRequest).decode
unpack_lock_reply = msgspec.msgpack.Decoder(LockReply).decode


def is_database_lock(start: int, end: int) -> bool:
    """Whether a range lies in the lock-byte page of SQLite's file format.  Nothing asks who holds such a lock."""
    return start in _DATABASE_BYTES and end in _DATABASE_BYTES


def holder_number(pid: int, fd: int) -> int:
    """One number for a descriptor of a process; see FLOCK_QUERY."""
    return pid << 32 | fd


def to_kernel(kind: int, start: int, end: int) -> bytes:
    """Pack an x86-64 struct flock for fcntl(2)."""
    return _STRUCT.pack(kind, 0, start, 0 if end >= TO_THE_END else end - start + 1, 0)


def from_kernel(raw: bytes) -> tuple[int, int, int, int]:
    """Unpack a struct flock: type, first and last byte, and the holder's PID (-1 if unknown)."""
    kind, _, start, length, pid = _STRUCT.unpack(raw)
    return kind, start, start + length - 1 if length else TO_THE_END, pid
