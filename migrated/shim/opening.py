"""Who waits for the other end of a FIFO: in open(2), as /proc/PID/task/TID/syscall tells, or having opened it at once.

Reads only, but asks the guest's file system, and so may block.  Numbers and arguments are those of x86-64.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
import struct
from collections.abc import Iterable
from typing import NamedTuple

from migrated.survey.descriptors import open_flags
from migrated.survey.quiet_stat import quiet_stat

_OPEN, _OPENAT = 2, 257
_AT_FDCWD = -100
_PATH_BYTES = 4096
_CALL_BYTES = 256
_DESCRIPTORS_MAX = 256
"""So many of each process are looked at, several times a second."""
_SYS_OPENAT2 = 437
_RESOLVE_IN_ROOT = 0x10
_libc = ctypes.CDLL(None, use_errno=True)


class FifoOpening(NamedTuple):
    """`path`: at home; `fd`: names the FIFO, and is the caller's to close; `access`: os.O_RDONLY or os.O_WRONLY."""

    path: str
    inode: int
    access: int
    fd: int


def fifo_openings(pids: Iterable[int], known: set[tuple[int, str]]) -> dict[tuple[int, str], FifoOpening | None]:
    """By thread and call; None for a call that is `known` and still waits."""
    found: dict[tuple[int, str], FifoOpening | None] = {}
    for pid in pids:
        with contextlib.suppress(OSError):
            for name in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(OSError, ValueError):
                    with open(f"/proc/{pid}/task/{name}/syscall", "rb", buffering=0) as file:
                        call = file.read(_CALL_BYTES).decode()
                    if not call.startswith((f"{_OPEN} ", f"{_OPENAT} ")):
                        continue
                    key = int(name), call
                    if key in known:
                        found[key] = None
                    elif (opening := _opening(pid, [int(word, 16) for word in call.split()[1:4]], call)) is not None:
                        found[key] = opening
    return found


def fifos_read_alone(
    pids: Iterable[int], carried: set[int], known: set[tuple[int, str]]
) -> dict[tuple[int, str], FifoOpening | None]:
    """Those of home that are read without blocking, and that none of `pids` writes to, but for the inodes `carried`.

    By inode; None for one that is `known`.
    """
    readers: dict[int, tuple[int, int]] = {}
    left_out = set(carried)
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            device = quiet_stat(f"/proc/{pid}/root").st_dev
            for fd in map(int, os.listdir(f"/proc/{pid}/fd")[:_DESCRIPTORS_MAX]):
                with contextlib.suppress(OSError):  # closed just now
                    status = quiet_stat(f"/proc/{pid}/fd/{fd}")
                    if stat.S_ISFIFO(status.st_mode) and status.st_dev == device:
                        if open_flags(pid, fd) & (os.O_ACCMODE | os.O_NONBLOCK) == os.O_RDONLY | os.O_NONBLOCK:
                            readers[status.st_ino] = pid, fd
                        else:
                            left_out.add(status.st_ino)
    found: dict[tuple[int, str], FifoOpening | None] = {}
    for inode in readers.keys() - left_out:
        with contextlib.suppress(OSError):
            found[inode, ""] = None if (inode, "") in known else _held(*readers[inode], inode)
    return found


def _held(pid: int, number: int, inode: int) -> FifoOpening:
    fd = os.open(f"/proc/{pid}/fd/{number}", os.O_PATH | os.O_CLOEXEC)
    if quiet_stat(f"/proc/self/fd/{fd}").st_ino != inode:
        os.close(fd)
        raise OSError(errno.ESTALE, "the number is another file's by now")
    return FifoOpening(os.readlink(f"/proc/self/fd/{fd}"), inode, os.O_RDONLY, fd)


def _opening(pid: int, arguments: list[int], call: str) -> FifoOpening | None:
    directory, address, flags = arguments if call.startswith(f"{_OPENAT} ") else (_AT_FDCWD, *arguments[:2])
    access = flags & os.O_ACCMODE
    if flags & os.O_NONBLOCK or access not in (os.O_RDONLY, os.O_WRONLY):
        return None
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(address)
        path = os.fsdecode(memory.read(_PATH_BYTES).partition(b"\0")[0])
    if not path.startswith("/"):
        number = ctypes.c_int(directory & 0xFFFFFFFF).value
        start = "cwd" if number == _AT_FDCWD else f"fd/{number}"
        path = f"{os.readlink(f'/proc/{pid}/{start}')}/{path}"
    root = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fd = _open_below(root, path)
        status = os.fstat(fd)
        if stat.S_ISFIFO(status.st_mode) and status.st_dev == os.fstat(root).st_dev:
            return FifoOpening(os.readlink(f"/proc/self/fd/{fd}"), status.st_ino, access, fd)
        os.close(fd)
        return None
    finally:
        os.close(root)


def _open_below(root: int, path: str) -> int:
    """Names what the path leads to for somebody whose root is `root`.  Raises OSError."""
    how = struct.pack("=QQQ", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_IN_ROOT)
    fd = _libc.syscall(_SYS_OPENAT2, root, os.fsencode(path), how, len(how))
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)
    return int(fd)
