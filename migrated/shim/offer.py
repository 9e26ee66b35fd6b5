"""The offer of a process to a node, from its first word to a place for the body.

The node says at once whether it takes the process, and then needs as long for its shim and the connections as home
needs to freeze and to begin the dump: the two go on side by side.
"""

from __future__ import annotations

import asyncio
from typing import Any

from migrated.shim.home_state import Destination, HomeState, Residence
from migrated.shim.residence import close_residence, open_residence


class Offer:
    """Made when this is.  Whoever does not keep the residence must `withdraw` it.  `streamed`: see guest_memory."""

    def __init__(self, shim: HomeState, destination: Destination, *, streamed: bool) -> None:
        self.streamed = streamed
        self._accepted = asyncio.Event()
        opening = open_residence(shim, destination, streamed=streamed, on_accepted=self._hear)
        self._opening = asyncio.create_task(opening, name=f"offer to node {destination.node}")
        self._opening.add_done_callback(lambda _: self._accepted.set())

    @property
    def opened(self) -> Residence | None:
        """The place, if there is one by now."""
        opening = self._opening
        return opening.result() if opening.done() and not opening.cancelled() and not opening.exception() else None

    async def accepted(self) -> None:
        """Wait until the process may be frozen.  Raises as `open_residence` does."""
        await self._accepted.wait()
        # To freeze a large family may keep the loop from the connections for longer than these wait.
        if self._opening.done() or not self.streamed:
            await self.residence()

    async def residence(self) -> Residence:
        """Wait for the place.  Raises as `open_residence` does."""
        return await asyncio.shield(self._opening)

    async def withdraw(self) -> None:
        """Close the place as soon as it is there: a guest shim that never hears of home would wait for it long."""
        await asyncio.wait({self._opening})
        if (residence := self.opened) is not None:
            close_residence(residence)

    async def _hear(self, _progress: dict[str, Any]) -> None:
        self._accepted.set()
