"""The FUSE requests that the proxy of a compiler jail leaves to the standing shim, which recalls their jobs."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, error_reply

_HELD: Final = struct.Struct("=QI")


class HeldRequests:
    """The standing shim creates this object, and forks the proxy with `proxys_end`.  Each side polls its own end."""

    def __init__(self) -> None:
        self.shims_end, self.proxys_end = socket.socketpair(type=socket.SOCK_SEQPACKET)

    def hold(self, unique: int, thread: int) -> None:
        """In the proxy: leave the reply to the shim.  `thread` is the caller's ID in the standing jail."""
        with contextlib.suppress(ConnectionError):  # the shim has ended, and so will the proxy
            self.proxys_end.send(_HELD.pack(unique, thread))

    def pass_reply(self, fuse_fd: int) -> bool:
        """In the proxy, when its end is readable: give the kernel the shim's reply.  False if the shim has ended."""
        try:
            message = self.proxys_end.recv(REPLY_HEADER_BYTES)
        except ConnectionError:
            return False
        with contextlib.suppress(OSError):  # the file system is unmounted, which the next read finds
            os.write(fuse_fd, message)
        return bool(message)

    def take(self) -> Iterator[tuple[int, Callable[[int], None]]]:
        """In the shim: each newly held thread, and a function that ends its system call with an errno."""
        with contextlib.suppress(BlockingIOError):
            while packet := self.shims_end.recv(_HELD.size, socket.MSG_DONTWAIT):
                unique, thread = _HELD.unpack(packet)
                yield thread, partial(self._fail, unique)

    def _fail(self, unique: int, error: int) -> None:
        self.shims_end.send(error_reply(unique, error or errno.EREMOTE))  # the call cannot succeed on the host
