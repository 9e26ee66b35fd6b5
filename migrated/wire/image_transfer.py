"""Sends CRIU images over a link in several messages: with unread socket data they can be many megabytes."""

from collections.abc import Iterator, Mapping

from migrated.wire.message_link import MessageLink
from migrated.wire.messages import ImageFiles

_PART_BYTES = 1 << 20


async def send_images(link: MessageLink, images: Mapping[str, bytes]) -> None:
    """Send the images, and then a message that marks them complete.  Raises LinkLost."""
    for part in _parts(images):
        await link.send(ImageFiles(part, are_complete=False))
    await link.send(ImageFiles({}))


def _parts(images: Mapping[str, bytes]) -> Iterator[dict[str, bytes]]:
    """Group small images and split large ones.  Empty images are included, since their files must exist."""
    part: dict[str, bytes] = {}
    room = _PART_BYTES
    for name, data in images.items():
        while True:
            part[name], data = data[:room], data[room:]
            room -= len(part[name])
            if room:
                break
            yield part
            part, room = {}, _PART_BYTES
            if not data:
                break
    yield part
