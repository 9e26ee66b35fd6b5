"""Images of any size arrive intact."""

import asyncio
from typing import Any

import pytest

from migrated.home.bodies.criu_bodies import receive_dumped
from migrated.wire.framing import pack
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import Dumped, ImageFiles


class Recorded:
    """A fake link and dispatcher that packs each message as a link does, and records it."""

    def __init__(self) -> None:
        self.messages: list[Any] = []

    async def send(self, message: Any) -> None:
        pack(message)
        self.messages.append(message)

    async def next_answer(self, also: object) -> Any:
        return self.messages.pop(0)


@pytest.mark.parametrize("sizes", [[], [0], [3, 0, 5], [4 << 20], [(4 << 20) - 1, 1, 7], [33 << 20, 2]])
def test_images_arrive_unchanged(sizes: list[int]) -> None:
    images = {f"{number}.img": bytes([number + 1]) * size for number, size in enumerate(sizes)}
    link = Recorded()

    async def carry() -> dict[str, bytes]:
        await send_images(link, images)  # type: ignore[arg-type]
        assert [one.are_complete for one in link.messages if isinstance(one, ImageFiles)][-1]
        await link.send(Dumped(keys={}, unread={}, offsets={}))
        return (await receive_dumped(link, int))[1]  # type: ignore[arg-type]

    assert asyncio.run(carry()) == images
