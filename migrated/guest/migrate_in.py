"""The link during an arrival: receives home's orders and images, sends heartbeats, and notices a hang-up."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine, Mapping
from pathlib import Path
from typing import Any

from migrated.probe.progress import Gauge
from migrated.wire.link import LinkLost, ReservationCancelled
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import BadMessage, ImageFiles, LeaseRequest, Message, Prepare, Refuse

HEARTBEAT_S = 1.0


async def next_order[Order: (Prepare, ImageFiles)](link: MessageLink, kind: type[Order], images: Path) -> Order:
    """Receive home's next order, which must be a `kind`.  Images that arrive meanwhile are written to `images`.

    Raises LinkLost, and what `write_images` raises.
    """
    while isinstance(order := await link.receive(), ImageFiles):
        write_images(images, order.images)
        if order.are_complete:
            break
    if isinstance(order, Refuse):
        raise ReservationCancelled("home has called it off")
    if not isinstance(order, kind):
        raise LinkLost("home did not send the process")
    return order


async def send_heartbeats(link: MessageLink, *gauges: Gauge) -> None:
    """Until cancelled, tell home of each second in which the move has made progress here."""
    before: list[object] = []
    while True:
        await asyncio.sleep(HEARTBEAT_S)
        if (seen := [gauge() for gauge in gauges]) != before:
            before = seen
            link.post(LeaseRequest(number=0))


async def while_linked(link: MessageLink, work: Coroutine[Any, Any, None]) -> asyncio.Task[Message]:
    """Run `work`, and return a task that receives home's next message.

    If that task ends first, home has cancelled the move or is gone: `work` is cancelled and LinkLost is raised.  Errors
    of `work` propagate.
    """
    decision = asyncio.create_task(link.receive(), name="the word of home")
    doing = asyncio.create_task(work, name="restore")
    try:
        await asyncio.wait({decision, doing}, return_when=asyncio.FIRST_COMPLETED)
        if not doing.done():
            raise LinkLost("home gave up")
        await doing
    except BaseException:
        decision.cancel()
        raise
    finally:
        doing.cancel()
        await asyncio.wait({doing})
    return decision


async def until_hung_up(link: MessageLink, timeout_s: float) -> None:
    """Discard messages until home closes the link, for at most `timeout_s`.  Closing first could lose our last one."""
    with contextlib.suppress(LinkLost, BadMessage, TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                await link.receive()


@contextlib.asynccontextmanager
async def in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[asyncio.Task[None]]:
    """Run `work` as a task that is cancelled when the context ends.  Its errors are seen only by awaiting the task."""
    doing = asyncio.create_task(work, name="beside")
    try:
        yield doing
    finally:
        doing.cancel()
        await asyncio.gather(doing, return_exceptions=True)


def write_images(directory: Path, images: Mapping[str, bytes]) -> None:
    """Append to the named image files.  Raises ValueError for an invalid name, and OSError."""
    for name, content in images.items():
        if "/" in name or not name.endswith(".img"):
            raise ValueError(f"{name!r} is not the name of an image")
        with (directory / name).open("ab") as image:
            image.write(content)
