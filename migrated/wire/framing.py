"""Encodes and decodes messages.  A frame is a four-byte length and one tagged MessagePack map.  Pure."""

import functools
import operator
from typing import Any

import msgspec
from msgspec.structs import asdict

from migrated.core.msgpack_paths import decode, encode
from migrated.wire.messages import BadMessage, Captured, CapturedPart, Message, Section, Sectioned

FRAME_LIMIT_BYTES = 16 << 20
"""Longest frame between shims: the small CRIU images of a process with many mappings travel in one."""

LENGTH_BYTES = 4
_PART_BYTES = 1 << 20
"""Only a whole message shows progress, so it must cross a slow link within seconds."""


def pack(message: Message) -> bytes:
    """Encode a message as one frame.  Raises BadMessage if it would be longer than FRAME_LIMIT_BYTES."""
    body = encode(_flattened(message) if isinstance(message, Sectioned) else message)
    if len(body) > FRAME_LIMIT_BYTES:
        raise BadMessage(f"{type(message).__name__} of {len(body)} bytes is longer than {FRAME_LIMIT_BYTES}")
    return len(body).to_bytes(LENGTH_BYTES, "big") + body


def in_parts(captured: Captured) -> list[Message]:
    """The messages by which to send `captured`: itself, if it fits into a frame."""
    body = encode(_flattened(captured))
    if len(body) <= _PART_BYTES:
        return [captured]
    starts = range(0, len(body), _PART_BYTES)
    return [CapturedPart(body[start : start + _PART_BYTES], is_last=start == starts[-1]) for start in starts]


def add_part(earlier: bytearray, part: CapturedPart) -> Message | None:
    """Collect the parts in `earlier`, and return the message after the last.  Raises BadMessage."""
    earlier += part.data
    if not part.is_last:
        return None
    body, earlier[:] = bytes(earlier), b""
    return unpack(body)


def unpack(body: bytes | memoryview) -> Message:
    """The message in a frame's body, with all its sections validated.  Raises BadMessage."""
    try:
        message = decode(body, _message_decoder())
        if isinstance(message, Sectioned):
            for section in sections_of(type(message)):
                message.add(decode(body, _section_decoder(section)))
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(str(error)) from None
    return message


def frame_length(head: bytes) -> int:
    """Length of the body announced by the four bytes `head`.  Raises BadMessage beyond the limit."""
    length = int.from_bytes(head, "big")
    if length > FRAME_LIMIT_BYTES:
        raise BadMessage(f"{length} bytes were announced, {FRAME_LIMIT_BYTES} are allowed")
    return length


def message_types() -> list[type[Message]]:
    """Return all message classes that have been imported.

    Before a shim reads a message, it imports `migrated.registry.table` and with it those of every resource kind.
    """
    return [kind for kind in (*Message.__subclasses__(), *Sectioned.__subclasses__()) if kind is not Sectioned]


def sections_of(carrier: type[Sectioned]) -> list[type[Section]]:
    """The sections that this message can carry."""
    return [section for section in Section.__subclasses__() if carrier in section.carriers]


def _flattened(message: Sectioned) -> dict[str, Any]:
    fields = {"t": message.__struct_config__.tag, **asdict(message)}
    for section in message.sections.values():
        fields |= asdict(section)
    return fields


@functools.cache
def _message_decoder() -> msgspec.msgpack.Decoder[Message]:
    return msgspec.msgpack.Decoder(functools.reduce(operator.or_, message_types()))


@functools.cache
def _section_decoder(section: type[Section]) -> msgspec.msgpack.Decoder[Section]:
    return msgspec.msgpack.Decoder(section)
