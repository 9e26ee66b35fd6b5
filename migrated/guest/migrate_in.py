"""What a guest shim does around a restore: signs of life for home, an eye on the link, the images on their way in."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine, Mapping
from pathlib import Path
from typing import Any, TypeVar

from migrated.wire.link import CalledOff, Link, LinkLost
from migrated.wire.messages import BadMessage, Images, LeaseAsked, Message, Prepare, Refuse
from omprotocol.timeouts import scaled

PULSE_S = 1.0
PREPARE_TIMEOUT_S = scaled(180.0)
_Order = TypeVar("_Order", Prepare, Images)


async def next_order(link: Link, kind: type[_Order], images: Path) -> _Order:
    """What home is to send next.  Images, parts of which may come before it, are written into that directory.

    Raises LinkLost, TimeoutError, and what `write_images` raises.
    """
    async with asyncio.timeout(PREPARE_TIMEOUT_S):
        while isinstance(order := await link.receive(), Images):
            write_images(images, order.images)
            if order.are_complete:
                break
    if isinstance(order, Refuse):
        raise CalledOff("home has called it off")
    if not isinstance(order, kind):
        raise LinkLost("home did not send the process")
    return order


async def show_life(link: Link) -> None:
    """Home waits for a body that is frozen: it must know whether that is worth it.  Until cancelled."""
    with contextlib.suppress(LinkLost):
        while True:
            link.post(LeaseAsked(number=0))
            await asyncio.sleep(PULSE_S)


async def while_linked(link: Link, work: Coroutine[Any, Any, None]) -> asyncio.Task[Message]:
    """Do `work`; returns the task that waits for what home says next.  When that comes before the end of the work, home
    has changed its mind or is gone: the work is given up.  Raises LinkLost then, and what `work` raises.
    """
    word = asyncio.create_task(link.receive(), name="the word of home")
    doing = asyncio.create_task(work, name="restore")
    try:
        await asyncio.wait({word, doing}, return_when=asyncio.FIRST_COMPLETED)
        if not doing.done():
            raise LinkLost("home gave up")
        await doing
    except BaseException:
        word.cancel()
        raise
    finally:
        doing.cancel()
        await asyncio.wait({doing})
    return word


async def until_hung_up(link: Link, timeout_s: float) -> None:
    """Hear home out, at most `timeout_s`: closed in the middle of what it says, the link would lose our last word."""
    with contextlib.suppress(LinkLost, BadMessage, TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                await link.receive()


@contextlib.asynccontextmanager
async def beside(work: Coroutine[Any, Any, None]) -> AsyncIterator[asyncio.Task[None]]:
    """Have `work` done meanwhile.  Whoever needs it awaits the task, and hears of its errors; at the end it is over."""
    doing = asyncio.create_task(work, name="beside")
    try:
        yield doing
    finally:
        doing.cancel()
        await asyncio.gather(doing, return_exceptions=True)


def write_images(directory: Path, images: Mapping[str, bytes]) -> None:
    """Append to the images of these names.  Raises ValueError for a name that is none of an image, OSError."""
    for name, content in images.items():
        if "/" in name or not name.endswith(".img"):
            raise ValueError(f"{name!r} is not the name of an image")
        with (directory / name).open("ab") as image:
            image.write(content)
