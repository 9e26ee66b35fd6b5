"""Makes a body on a host, up to the barrier at which it waits for the commit.

A `BodySource` says where the body comes from.  criu_bodies.py has the two that restore a dump.
"""

from typing import Protocol

from migrated.home.dispatch import HomeDispatcher
from migrated.home.remote_session import while_served
from migrated.home.state import HomeState, HostSession
from migrated.resources.interface.home_side import Move
from migrated.wire.messages import AtBarrier


class BodySource(Protocol):
    """One way to get a body onto a host."""

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        """Have the host of `session`, the target of `move`, make a body that waits for Go.  Returns the bytes sent.

        Journals nothing, and leaves the previous copy able to run.  Raises MosixError, OSError, TimeoutError.
        """


async def until_at_barrier(home: HomeState, session: HostSession, dispatcher: HomeDispatcher) -> int:
    """Wait until the body has its memory and waits for Go.  Returns what the page stream has carried."""
    ready = await home.request.cancellation.during(while_served(session, dispatcher.answer(AtBarrier)))
    return ready.streamed_bytes
