"""The FUSE requests that the proxy leaves to its shim, which recalls their jobs."""

import contextlib
import errno
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from migrated.mfs.client.uid_swap import write_reply
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, error_reply

_HELD: Final = struct.Struct("=QI")
_ACTION_BYTES: Final = 256


class HeldRequest(NamedTuple):
    """`thread`: the caller's ID in the jail.  `end` ends its system call with an errno."""

    thread: int
    end: Callable[[int], None]
    action: str
    """What the caller was about to do."""


class HeldRequests:
    """The shim creates this object, and forks the proxy with `proxys_end`.  Each side polls its own end."""

    def __init__(self) -> None:
        self.shims_end, self.proxys_end = socket.socketpair(type=socket.SOCK_SEQPACKET)

    def hold(self, unique: int, thread: int, action: bytes) -> None:
        """In the proxy: leave the reply to the shim.  `thread` is the caller's ID in the jail."""
        with contextlib.suppress(ConnectionError):  # the shim has ended, and so will the proxy
            self.proxys_end.send(_HELD.pack(unique, thread) + action[:_ACTION_BYTES])

    def pass_reply(self, fuse_fd: int) -> bool:
        """In the proxy, when its end is readable: give the kernel the shim's reply.  False if the shim has ended."""
        try:
            message = self.proxys_end.recv(REPLY_HEADER_BYTES)
        except ConnectionError:
            return False
        if message:
            with contextlib.suppress(OSError):  # the file system is unmounted, which the next read finds
                write_reply(fuse_fd, message)
        return bool(message)

    def take(self) -> Iterator[HeldRequest]:
        """In the shim: the newly held requests."""
        with contextlib.suppress(BlockingIOError):
            while packet := self.shims_end.recv(_HELD.size + _ACTION_BYTES, socket.MSG_DONTWAIT):
                unique, thread = _HELD.unpack_from(packet)
                yield HeldRequest(thread, partial(self._fail, unique), packet[_HELD.size :].decode(errors="replace"))

    def _fail(self, unique: int, error: int) -> None:
        self.shims_end.send(error_reply(unique, error or errno.EREMOTE))  # the call cannot succeed on the host
