"""stat(2) from the kernel's cached attributes, without a request to the file system's server.

A file that a process has open may be on a file system that its user serves, or that this very daemon serves. os.stat()
would wait for that server, perhaps for ever.  Never use os.stat() on such a file.
"""

import ctypes
import os
import struct
from typing import NamedTuple

from migrated.linux.libc import libc
from migrated.linux.private_uid import swapped

_AT_FDCWD = -100
_AT_STATX_DONT_SYNC = 0x4000
_AT_SYMLINK_NOFOLLOW, _AT_NO_AUTOMOUNT, _AT_EMPTY_PATH = 0x100, 0x800, 0x1000
_BASIC_STATS, _BTIME, _MNT_ID = 0x7FF, 0x800, 0x1000
_BIRTH = struct.Struct("=I76xqI")
_MOUNT_ID = struct.Struct("=144xQ")
_STATX = struct.Struct("=16x3IH2xQQ64xqI4x4I112x")


class FileStatus(NamedTuple):
    """The fields of os.stat_result that are needed here."""

    st_nlink: int
    st_uid: int
    st_gid: int
    st_mode: int
    st_ino: int
    st_rdev: int
    st_dev: int
    st_size: int
    st_mtime_ns: int


def stat_cached(path: str) -> FileStatus:
    """Cached status of a file, such as the target of a link in /proc/PID.  Waits for no server.  Raises OSError."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    if libc.statx(_AT_FDCWD, os.fsencode(path), _AT_STATX_DONT_SYNC, _BASIC_STATS, buffer):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), path)
    links, uid, gid, mode, inode, size, seconds, rest, *devices = _STATX.unpack(buffer.raw)
    special, device = os.makedev(*devices[:2]), os.makedev(*devices[2:])
    return FileStatus(links, swapped(uid), gid, mode, inode, special, device, size, seconds * 10**9 + rest)


def mount_id_at(fd: int, name: bytes = b"") -> int:
    """The id of the mount that has `name` in the directory `fd`, or without a name `fd` itself.  Raises OSError."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    flags = _AT_STATX_DONT_SYNC | _AT_SYMLINK_NOFOLLOW | _AT_NO_AUTOMOUNT | _AT_EMPTY_PATH
    if libc.statx(fd, name, flags, _MNT_ID, buffer):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), name)
    return int(_MOUNT_ID.unpack_from(buffer)[0])


def birth_ns(path: str) -> int:
    """When the file was made, since the epoch; 0 if that is not known."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    libc.statx(_AT_FDCWD, os.fsencode(path), _AT_STATX_DONT_SYNC, _BTIME, buffer)
    known, seconds, rest = _BIRTH.unpack_from(buffer)
    return int(seconds * 10**9 + rest) if known & _BTIME else 0


def size_and_mtime(status: FileStatus | os.stat_result) -> tuple[int, int]:
    """What tells two versions of a regular file apart on any node: its size in bytes and its mtime in nanoseconds."""
    return status.st_size, status.st_mtime_ns
