"""Lets the event loop go on during long work that must run in it."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from typing import Final

SLICE_S: Final = 0.005


async def in_slices[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Yield the items.  Other tasks run whenever producing and handling them has taken SLICE_S."""
    began_s = time.monotonic()
    for item in items:
        yield item
        if time.monotonic() - began_s > SLICE_S:
            await asyncio.sleep(0)
            began_s = time.monotonic()
