"""The two ways in which a host receives a guest's memory: as CRIU images, or by the page stream.

The page stream writes directly into the body at the post-restore barrier.  Images are used where the dump cannot leave
the pages in the process: for shared and locked memory, trees of several processes, and bodies that come from another
host.  Runs in the guest shim's event loop; blocking work is done in a separate process or thread.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Protocol

from migrated.linux.fork_child import Child
from migrated.memory.stream import MemoryReceiver
from omprotocol.errors import MosixError


class Memory(Protocol):
    """The receiving side of a guest's memory transfer."""

    def begin(self, timeout_s: float) -> None:
        """Start to receive; home must begin to send within `timeout_s`.

        This may start threads, so the caller must have done all its forks.
        """

    async def before_restore(self, timeout_s: float) -> None:
        """Wait for the pages that the restore needs.  Raises MosixError, TimeoutError."""

    async def at_barrier(self, pid: int) -> None:
        """Write the remaining memory into the body with host PID `pid`.  Raises OSError, also if a stream is cut."""

    def end(self) -> None:
        """Stop receiving.  Idempotent."""


class MemoryFromImages:
    """Receives the memory as images, which CRIU's page server writes in a separate process."""

    def __init__(self, receiver: Child) -> None:
        self._receiver = receiver

    def begin(self, timeout_s: float) -> None:
        """Do nothing: the page server is already listening."""

    async def before_restore(self, timeout_s: float) -> None:
        """Wait until the page server has written all images."""
        if await self._receiver.wait(timeout_s) != 0:
            raise MosixError("pages-lost", "its memory did not arrive")

    async def at_barrier(self, pid: int) -> None:
        """Do nothing: CRIU has restored the memory from the images."""

    def end(self) -> None:
        """Kill the page server."""
        self._receiver.kill()


class StreamedMemory:
    """Receives the memory by the page stream (stream.py), directly into the body."""

    def __init__(self, listener: socket.socket, keys: list[bytes]) -> None:
        self._listener = listener
        self._keys = keys
        self._receiver: MemoryReceiver | None = None

    def begin(self, timeout_s: float) -> None:
        """Start the receiving threads."""
        self._receiver = MemoryReceiver(self._listener, self._keys, timeout_s)

    async def before_restore(self, timeout_s: float) -> None:
        """Do nothing: the restore does not need the streamed pages."""

    async def at_barrier(self, pid: int) -> None:
        """Have the threads write into process `pid`, and wait until they are done."""
        assert self._receiver is not None
        self._receiver.write_into(pid)
        await asyncio.gather(*map(asyncio.wrap_future, self._receiver.written))

    def end(self) -> None:
        """Stop the receiving threads."""
        if self._receiver is not None:
            self._receiver.end()
