"""How the memory of a guest reaches it: as images that its restore reads, or straight into the copy at the gate.

The first way serves what a dump cannot leave in the process: shared and locked memory, families, bodies that come from
another host.  Used in the guest shim's loop; what blocks is in a process or a thread of its own.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Protocol

from migrated.linux.fork_child import Child
from migrated.memory.stream import MemoryReceiver
from omprotocol.errors import MosixError


class Memory(Protocol):
    """Memory on its way to a guest."""

    def begin(self, timeout_s: float) -> None:
        """Home may send from now on, and does within `timeout_s`.  What forks must have forked."""

    async def before_restore(self, timeout_s: float) -> None:
        """Wait for what the restore needs.  Raises MosixError, TimeoutError."""

    async def at_gate(self, pid: int) -> None:
        """Complete the copy, whose PID on this host is `pid`.  Raises OSError, also when home's streams end."""

    def end(self) -> None:
        """Nobody waits for it any more.  Idempotent."""


class ImagedMemory:
    """CRIU's page server, in a process of its own, writes the images."""

    def __init__(self, receiver: Child) -> None:
        self._receiver = receiver

    def begin(self, timeout_s: float) -> None:
        """See Memory."""

    async def before_restore(self, timeout_s: float) -> None:
        """See Memory."""
        if await self._receiver.wait(timeout_s) != 0:
            raise MosixError("pages-lost", "its memory did not arrive")

    async def at_gate(self, pid: int) -> None:
        """See Memory."""

    def end(self) -> None:
        """See Memory."""
        self._receiver.kill()


class StreamedMemory:
    """`memory_stream` into the copy."""

    def __init__(self, listener: socket.socket, keys: list[bytes]) -> None:
        self._listener = listener
        self._keys = keys
        self._receiver: MemoryReceiver | None = None

    def begin(self, timeout_s: float) -> None:
        """See Memory."""
        self._receiver = MemoryReceiver(self._listener, self._keys, timeout_s)

    async def before_restore(self, timeout_s: float) -> None:
        """See Memory."""

    async def at_gate(self, pid: int) -> None:
        """See Memory."""
        assert self._receiver is not None
        self._receiver.write_into(pid)
        await asyncio.gather(*map(asyncio.wrap_future, self._receiver.written))

    def end(self) -> None:
        """See Memory."""
        if self._receiver is not None:
            self._receiver.end()
