"""Finds the processes that wait for the other end of a FIFO, in open(2) or with the FIFO already open.

Changes nothing, but accesses the guest's file system and so may block.  System calls are read from
/proc/PID/task/TID/syscall, with the numbers and arguments of x86-64.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import OPEN, OPENAT
from migrated.probe.fds import open_flags
from migrated.probe.status import syscalls_of_threads
from migrated.probe.thread_activity import is_passing_through
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by


class FifoOpening(NamedTuple):
    """A FIFO that a process waits at.

    `path`: its path at home.  `flags`: as in FifoWanted.  `fd`: an O_PATH descriptor, which the caller must close.
    """

    path: str
    inode: int
    flags: int
    fd: int


class HeldFifo(NamedTuple):
    """A FIFO that a process tree has open.

    `pid`, `number` and `flags` describe one of its descriptors, a readable one if possible.  `is_written`: the tree has
    a writable one.  `is_below_root`: the FIFO is on the tree's root file system.
    """

    pid: int
    number: int
    flags: int
    is_written: bool
    is_below_root: bool

    @property
    def is_read(self) -> bool:
        """Whether there is a descriptor for reading."""
        return self.flags & os.O_ACCMODE != os.O_WRONLY

    @property
    def link(self) -> str:
        """The descriptor in /proc."""
        return f"/proc/{self.pid}/fd/{self.number}"

    @property
    def wanted_flags(self) -> int:
        """For `FifoWanted.flags`: the access mode, O_RDWR if the tree has both ends, and O_NONBLOCK if set."""
        access = os.O_RDWR if self.is_read and self.is_written else self.flags & os.O_ACCMODE
        return access | self.flags & os.O_NONBLOCK


def is_opening(pid: int) -> bool:
    """Whether a thread of the process is in open(2)."""
    return any(call.number in (OPEN, OPENAT) for _, call in syscalls_of_threads(pid))


def fifo_openings(pids: Iterable[int], known: set[tuple[int, str]]) -> dict[tuple[int, str], FifoOpening | None]:
    """The open(2) calls that are blocked on a FIFO, by thread and call; None for those in `known`.

    Calls that go on by themselves are left alone.  If a name is looked up while it is being created, the kernel
    unhashes its dentry, and the new file shows as deleted.  Source: fuse_dentry_revalidate in fs/fuse/dir.c.
    """
    found: dict[tuple[int, str], FifoOpening | None] = {}
    for pid in pids:
        for tid, call in syscalls_of_threads(pid):
            if call.number not in (OPEN, OPENAT):
                continue
            key = tid, call.text
            if key in known:
                found[key] = None
                continue
            if is_passing_through(tid):
                continue
            with contextlib.suppress(OSError, ValueError):
                if (opening := opening_in(pid, call.number, call.arguments[:3], is_waiting=True)) is not None:
                    found[key] = opening
    return found


def held_fifos(pids: Iterable[int], most: int | None = None) -> dict[int, HeldFifo]:
    """The open FIFOs by inode, among the first `most` descriptors of each process.  Never blocks.

    Five times as fast as `read_descriptors`.
    """
    held: dict[int, HeldFifo] = {}
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            device = stat_cached(f"/proc/{pid}/root").st_dev
            for fd in map(int, os.listdir(f"/proc/{pid}/fd")[:most]):
                with contextlib.suppress(OSError):  # closed just now
                    if not os.readlink(link := f"/proc/{pid}/fd/{fd}").startswith("/"):  # cheaper than a stat
                        continue
                    if not stat.S_ISFIFO((status := stat_cached(link)).st_mode):
                        continue
                    if (flags := open_flags(pid, fd)) & os.O_PATH:
                        continue
                    one = HeldFifo(pid, fd, flags, flags & os.O_ACCMODE != os.O_RDONLY, status.st_dev == device)
                    before = held.get(status.st_ino, one)
                    chosen = before if before.is_read else one
                    held[status.st_ino] = chosen._replace(is_written=one.is_written or before.is_written)
    return held


def opening_of(fifo: HeldFifo, inode: int) -> FifoOpening:
    """A FifoOpening for a FIFO that is already open.  Raises OSError."""
    fd = os.open(fifo.link, os.O_PATH | os.O_CLOEXEC)
    if stat_cached(f"/proc/self/fd/{fd}").st_ino != inode:
        os.close(fd)
        raise OSError(errno.ESTALE, "the number is another file's by now")
    return FifoOpening(os.readlink(f"/proc/self/fd/{fd}"), inode, fifo.wanted_flags, fd)


def opening_in(pid: int, call: int, words: Sequence[int], *, is_waiting: bool) -> FifoOpening | None:
    """The FIFO of home that an OPEN or OPENAT call with these arguments opens, or None.

    Only read-only and write-only opens count: blocking ones if `is_waiting`, otherwise non-blocking ones. Raises
    OSError, ValueError.
    """
    flags = words[2 if call == OPENAT else 1]
    if bool(flags & os.O_NONBLOCK) == is_waiting or flags & os.O_ACCMODE not in (os.O_RDONLY, os.O_WRONLY):
        return None
    return any_opening_in(pid, call, words)


def any_opening_in(pid: int, call: int, words: Sequence[int]) -> FifoOpening | None:
    """Like `opening_in`, whatever the flags are."""
    directory, address, flags = words[:3] if call == OPENAT else (AT_FDCWD, *words[:2])
    path = os.fsdecode(read_path_argument(pid, address))
    fd = open_as_seen_by(pid, ctypes.c_int(directory & 0xFFFFFFFF).value, path)
    try:
        status = stat_cached(link := f"/proc/self/fd/{fd}")
        if stat.S_ISFIFO(status.st_mode) and status.st_dev == stat_cached(f"/proc/{pid}/root").st_dev:
            return FifoOpening(os.readlink(link), status.st_ino, flags & (os.O_ACCMODE | os.O_NONBLOCK), os.dup(fd))
        return None
    finally:
        os.close(fd)
