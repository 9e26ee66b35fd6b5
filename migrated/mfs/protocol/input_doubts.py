"""Keeps a file reply from telling a job of input that it cannot find yet.  See docs/dev/order.md.

The reply does not wait for that input, which may itself wait for a directory that the job has locked.  Instead the file
server puts INPUT_IN_DOUBT before the reply, and the FUSE proxy then removes the job's *mark*.  A job without the mark
asks its guest shim before it reads or polls.

The mark is an access time of the job's /proc that is up to three nanoseconds after its modification time.  Only the
shim sets the former and only the proxy the latter, so a mark that crosses a doubt does not count.
"""

import contextlib
import mmap
import os
import select
import socket
import struct
import time
from typing import Final

from migrated.linux.fs_syscalls import UTIME_OMIT, utimens
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_wire import notification

_JOB: Final = struct.Struct("=Q")
_CONFIRMATIONS, _UNCONFIRMED_JOBS = range(2)
_KEPT: Final = 0, UTIME_OMIT


class PendingInput:
    """Tells the file server whether input may be on its way to a job with a mark.  Create it before forking that."""

    def __init__(self) -> None:
        self.unread = select.epoll()
        """Has the epoll set of the inputs of each job that may have a mark."""
        self._shared = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("Q")
        self._doubted = 0

    def confirms(self) -> None:
        """In the shim: a job is to get its mark.  Call this before reading its inputs for that."""
        self._shared[_CONFIRMATIONS] += 1

    def count_unconfirmed(self, jobs: int) -> None:
        """In the shim: change the number of such jobs whose input has been read since.  Count a job before the read."""
        self._shared[_UNCONFIRMED_JOBS] += jobs

    def doubt(self) -> bytes:
        """In the server: what must precede the messages that it has made so far.

        Input passes from its descriptor to the shim, so the two are checked in that order.
        """
        confirmations = self._shared[_CONFIRMATIONS]
        if confirmations == self._doubted or not (self.unread.poll(0, 1) or self._shared[_UNCONFIRMED_JOBS]):
            return b""
        self._doubted = confirmations
        return notification(Extension.INPUT_IN_DOUBT, b"")


class InputMarks:
    """Gives the FUSE proxy the directories that carry the marks.  Create it before forking that."""

    def __init__(self) -> None:
        self._shims_end, self.proxys_end = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._directories: dict[int, int] = {}

    def close(self) -> None:
        """Close the channel."""
        self._shims_end.close()
        self.proxys_end.close()

    def add(self, job: int, directory: int) -> None:
        """In the shim: a doubt is to remove the mark of this directory.  Raises OSError."""
        socket.send_fds(self._shims_end, [_JOB.pack(job)], [directory])

    def remove(self, job: int) -> None:
        """In the shim: the job has left."""
        with contextlib.suppress(BlockingIOError, ConnectionError):  # the proxy hangs, or has ended
            self._shims_end.send(_JOB.pack(job))

    def take(self) -> None:
        """In the proxy: carry out those calls.  Call this whenever `proxys_end` is readable."""
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while (received := socket.recv_fds(self.proxys_end, _JOB.size, 1, socket.MSG_CMSG_CLOEXEC))[0]:
                (job,) = _JOB.unpack(received[0])
                if job in self._directories:
                    os.close(self._directories.pop(job))
                if received[1]:
                    self._directories[job] = received[1][0]

    def doubt(self) -> None:
        """In the proxy: remove the marks of all jobs."""
        self.take()
        for directory in self._directories.values():
            utimens(f"/proc/self/fd/{directory}", _KEPT, divmod(time.time_ns(), 10**9))


def last_doubt_ns(directory: int) -> int:
    """A value that changes whenever the proxy removes the mark."""
    return os.fstat(directory).st_mtime_ns


def set_mark(directory: int, doubt_ns: int, level: int) -> None:
    """In the shim: give the job a mark of this level, unless `doubt_ns` is out of date.  The level 0 is no mark."""
    utimens(f"/proc/self/fd/{directory}", divmod(doubt_ns + level, 10**9), _KEPT)
