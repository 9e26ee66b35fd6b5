"""Lets a home shim pause its searches for mappings while its file server does not use their results.

An old result would let the host cache a file that has been mapped since.  So the server's first use in a pause wakes
the shim, and waits for a new search.
"""

import asyncio
import contextlib
import mmap
import socket
import time
from collections.abc import Iterator
from typing import Final

from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from omprotocol.timeouts import scaled

_IS_USED, _IS_OUTDATED = range(2)
_LONGEST_PAUSE_S: Final = 60.0
_SEARCH_TIMEOUT_S: Final = scaled(2.0)
_POLL_S: Final = 0.002


class PausingSearch(MappedForWriting):
    """The result of the last search for one file server, which is forked within `connected`."""

    def __init__(self) -> None:
        super().__init__()
        self._flags = mmap.mmap(-1, 2)
        self._is_asked = asyncio.Event()
        self._servers_end: socket.socket | None = None

    @contextlib.contextmanager
    def connected(self) -> Iterator[socket.socket]:
        """In the shim: yields the socket that the server must keep."""
        loop = asyncio.get_running_loop()
        ours, self._servers_end = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

        def asked() -> None:
            ours.recv(1)
            self._is_asked.set()

        with ours, self._servers_end:
            loop.add_reader(ours.fileno(), asked)
            try:
                yield self._servers_end
            finally:
                loop.remove_reader(ours.fileno())

    @contextlib.contextmanager
    def searching(self) -> Iterator[None]:
        """In the shim: encloses a search, from before it lists the server's files."""
        self._flags[_IS_USED] = False
        try:
            yield
        finally:
            self._flags[_IS_OUTDATED] = False

    async def pause(self) -> None:
        """In the shim: wait until the server uses the result, unless it has done so since the last search began."""
        if self._flags[_IS_USED]:
            return
        self._is_asked.clear()
        self._flags[_IS_OUTDATED] = True
        try:
            if not self._flags[_IS_USED]:  # it may just have missed the other flag
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_LONGEST_PAUSE_S):
                        await self._is_asked.wait()
        except asyncio.CancelledError:  # no search follows
            self._flags[_IS_OUTDATED] = False
            raise

    def update(self) -> frozenset[Key]:
        """In the server.  In a pause this blocks for the time of one search."""
        self._flags[_IS_USED] = True
        if self._flags[_IS_OUTDATED] and self._servers_end is not None:
            deadline_s = time.monotonic() + _SEARCH_TIMEOUT_S
            with contextlib.suppress(OSError):  # the shim has ended
                self._servers_end.send(b"?")
                while self._flags[_IS_OUTDATED] and time.monotonic() < deadline_s:
                    time.sleep(_POLL_S)
            self._flags[_IS_OUTDATED] = False
        return super().update()
