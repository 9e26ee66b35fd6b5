"""The memory and the descriptors through which a shim and its file server communicate.

A server that is forked inherits them.  One that already runs constructs the same objects in the same order as the shim,
and gets from `PassedOn` what `Recorded` has given the shim.
"""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import socket
from collections import deque
from collections.abc import Iterable
from typing import Final

from migrated.linux.libc import libc

_MAP_FIXED: Final = 0x10


class Shareables:
    """Makes them for a server that has yet to be forked.  The first of a pair is the shim's end.  Raises OSError."""

    def memory(self, size: int) -> mmap.mmap:
        """Shared memory, filled with zeros."""
        return mmap.mmap(-1, size)

    def socket_pair(self, kind: int) -> tuple[socket.socket, socket.socket]:
        """Connected Unix sockets of this type."""
        return socket.socketpair(type=kind)

    def pipe(self) -> tuple[int, int]:
        """A non-blocking pipe to the shim."""
        return os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)

    def eventfd(self) -> int:
        """A non-blocking eventfd."""
        return os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)


BY_FORK: Final = Shareables()


class Recorded(Shareables):
    """Keeps a descriptor of everything in `fds`, to be sent to a running server."""

    def __init__(self) -> None:
        self.fds: list[int] = []

    def memory(self, size: int) -> mmap.mmap:
        self.fds.append(fd := os.memfd_create("openmosix-link", os.MFD_CLOEXEC))
        os.ftruncate(fd, size)
        return _mapped(fd, size)

    def socket_pair(self, kind: int) -> tuple[socket.socket, socket.socket]:
        pair = super().socket_pair(kind)
        self.fds += (os.dup(end.fileno()) for end in pair)
        return pair

    def pipe(self) -> tuple[int, int]:
        pair = super().pipe()
        self.fds += map(os.dup, pair)
        return pair

    def eventfd(self) -> int:
        self.fds.append(os.dup(fd := super().eventfd()))
        return fd

    def close(self) -> None:
        """Close `fds`.  Idempotent."""
        while self.fds:
            os.close(self.fds.pop())


class PassedOn(Shareables):
    """Owns the `fds` of a `Recorded`, also after it has handed them out."""

    def __init__(self, fds: Iterable[int]) -> None:
        self._fds = deque(fds)
        self._shims_ends, self._own_ends = contextlib.ExitStack(), contextlib.ExitStack()

    def memory(self, size: int) -> mmap.mmap:
        return _mapped(self._take(self._shims_ends), size)

    def socket_pair(self, kind: int) -> tuple[socket.socket, socket.socket]:
        shims = self._shims_ends.enter_context(socket.socket(socket.AF_UNIX, kind, 0, self._fds.popleft()))
        return shims, self._own_ends.enter_context(socket.socket(socket.AF_UNIX, kind, 0, self._fds.popleft()))

    def pipe(self) -> tuple[int, int]:
        return self._take(self._shims_ends), self._take(self._own_ends)

    def eventfd(self) -> int:
        return self._take(self._own_ends)

    def close_shims_ends(self) -> None:
        """Call this once all objects are constructed.  A copy of the shim's end would prevent end-of-file."""
        self._shims_ends.close()

    def close(self) -> None:
        """Close all descriptors."""
        while self._fds:
            self._take(self._own_ends)
        self._shims_ends.close()
        self._own_ends.close()

    def _take(self, owner: contextlib.ExitStack) -> int:
        owner.callback(os.close, fd := self._fds.popleft())
        return fd


def _mapped(fd: int, size: int) -> mmap.mmap:
    """An mmap of a file keeps a descriptor, and a forked child that has closed it would close that number again.

    So the file is mapped over anonymous memory.
    """
    memory = mmap.mmap(-1, size)
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    if libc.mmap(address, size, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | _MAP_FIXED, fd, 0) != address:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return memory
