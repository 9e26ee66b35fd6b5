"""Makes a body on a host, up to the barrier at which it waits for the commit.

A `BodySource` says where the body comes from.  criu_bodies.py has the two that restore a dump.

Home gives up a restore after 60 s, plus one second for every 5 MB of memory.
"""

from __future__ import annotations

from typing import Protocol

from migrated.home.dispatch import HomeDispatcher
from migrated.home.remote_session import while_served
from migrated.home.state import HomeState, HostSession
from migrated.resources.interface.home_side import Move
from migrated.wire.messages import AtBarrier
from omprotocol.timeouts import scaled

BARRIER_TIMEOUT_S = scaled(60.0)
SLOWEST_BYTES_PER_S = 5e6
"""A slower memory transfer times out.  This is about half the rate of a 100 Mbit/s link."""


class BodySource(Protocol):
    """One way to get a body onto a host."""

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        """Have the host of `session`, the target of `move`, make a body that waits for Go.  Returns the bytes sent.

        Journals nothing, and leaves the previous copy able to run.  Raises MosixError, OSError, TimeoutError.
        """


async def until_at_barrier(home: HomeState, session: HostSession, dispatcher: HomeDispatcher, memory_bytes: int) -> int:
    """Wait until the body has its memory and waits for Go.  Returns what the page stream has carried."""
    timeout_s = BARRIER_TIMEOUT_S + memory_bytes / SLOWEST_BYTES_PER_S
    ready = await home.request.cancellation.during(while_served(session, dispatcher.answer(AtBarrier, timeout_s)))
    return ready.streamed_bytes
