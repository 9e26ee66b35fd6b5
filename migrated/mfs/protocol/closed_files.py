"""The channel on which a file server tells the home shim of the files that the guest had open for writing on arrival.

When the restore opens such a file, the server borrows the description that the process has had so far.  When the guest
has closed it, the server has the deputies close it too.  It waits for that, since the guest's next message may make a
process at home execute the file.

The last close of a file raises FAN_CLOSE_WRITE, which voids a recovery point unless it comes from the server.  So the
shim sends the deputies' open files over first, and answers only when it has no copy of them left.
"""

import contextlib
import os
import socket
import struct
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from migrated.linux.poll import readable
from migrated.mfs.protocol.inode import Key
from omprotocol.timeouts import scaled

_REQUEST: Final = struct.Struct("=QQq")
"""The fields of a FileRequest.  The answer repeats them."""
CLOSED: Final = -1
_HANDED_OVER: Final = b"\0"
_TIMEOUT_S: Final = scaled(10.0)
_SEND: Final = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL


class FileRequest(NamedTuple):
    """`flags`: those with which the restore opens the file, or CLOSED."""

    key: Key
    flags: int

    def pack(self) -> bytes:
        return _REQUEST.pack(*self.key, self.flags)


def borrow(channel: socket.socket, key: Key, flags: int) -> int | None:
    """In the server: a descriptor for the process's own open file; None if it has none with these flags.  Blocks."""
    own = None
    for fd in _ask(channel, FileRequest(key, flags)):
        if own is None and ((status := os.stat(fd)).st_dev, status.st_ino) == key:
            own = fd
        else:  # from an earlier answer that came too late
            os.close(fd)
    return own


def report_closed(channel: socket.socket, key: Key) -> None:
    """In the server: blocks until the deputies have closed the file, or will soon."""
    for fd in _ask(channel, FileRequest(key, CLOSED)):
        os.close(fd)


def _ask(channel: socket.socket, request: FileRequest) -> list[int]:
    deadline_s, answer = time.monotonic() + _TIMEOUT_S, _HANDED_OVER
    handed_over: list[int] = []
    with contextlib.suppress(ConnectionError):  # the shim has ended
        channel.send(request.pack(), socket.MSG_NOSIGNAL)
        while answer not in (request.pack(), b"") and readable([channel], max(0.0, deadline_s - time.monotonic())):
            answer, fds, _, _ = socket.recv_fds(channel, _REQUEST.size, 1, socket.MSG_CMSG_CLOEXEC)
            handed_over += fds
    return handed_over


def next_request(channel: socket.socket) -> FileRequest | None:
    """In the shim: the waiting request, which needs `answer_request`; None if the server has ended."""
    with contextlib.suppress(ConnectionError):
        if request := channel.recv(_REQUEST.size):
            device, inode, flags = _REQUEST.unpack(request)
            return FileRequest((device, inode), flags)
    return None


def answer_request(channel: socket.socket, request: FileRequest, copies: Sequence[int]) -> None:
    """In the shim: takes ownership of `copies`, the open files that it lends, or that the deputies have closed."""
    for fd in copies:
        with contextlib.suppress(OSError):  # then this is the last close
            socket.send_fds(channel, [_HANDED_OVER], [fd], _SEND)
        os.close(fd)
    with contextlib.suppress(OSError):  # the server has ended
        channel.send(request.pack(), _SEND)
