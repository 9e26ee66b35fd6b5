"""The channel by which a file server has the deputies close a file that the guest has finished writing.

The server waits for the answer, since the guest's next message may make a process at home execute the file.

The last close of a file raises FAN_CLOSE_WRITE, which voids a recovery point unless it comes from the server.  So the
shim sends the deputies' open files over first, and answers only when it has no copy of them left.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import time
from collections.abc import Sequence
from typing import Final

from migrated.linux.poll import readable
from migrated.mfs.protocol.inode import Key
from omprotocol.timeouts import scaled

_KEY: Final = struct.Struct("=QQ")
"""A request, and its answer."""
_HANDED_OVER: Final = b"\0"
_TIMEOUT_S: Final = scaled(10.0)
_SEND: Final = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL


def report_closed(channel: socket.socket, key: Key) -> None:
    """In the server: blocks until the deputies have closed the file, or will soon."""
    request, deadline_s = _KEY.pack(*key), time.monotonic() + _TIMEOUT_S
    with contextlib.ExitStack() as handed_over, contextlib.suppress(ConnectionError):  # the shim has ended
        channel.send(request, socket.MSG_NOSIGNAL)
        while readable([channel], max(0.0, deadline_s - time.monotonic())):
            answer, fds, _, _ = socket.recv_fds(channel, _KEY.size, 1, socket.MSG_CMSG_CLOEXEC)
            for fd in fds:
                handed_over.callback(os.close, fd)
            if answer in (request, b""):
                return


def next_closed(channel: socket.socket) -> Key | None:
    """In the shim: the file of the waiting request, which needs `answer_closed`; None if the server has ended."""
    with contextlib.suppress(ConnectionError):
        if request := channel.recv(_KEY.size):
            device, inode = _KEY.unpack(request)
            return device, inode
    return None


def answer_closed(channel: socket.socket, key: Key, copies: Sequence[int]) -> None:
    """In the shim: takes ownership of `copies`, the open files that the deputies have closed."""
    for fd in copies:
        with contextlib.suppress(OSError):  # then this is the last close
            socket.send_fds(channel, [_HANDED_OVER], [fd], _SEND)
        os.close(fd)
    with contextlib.suppress(OSError):  # the server has ended
        channel.send(_KEY.pack(*key), _SEND)
