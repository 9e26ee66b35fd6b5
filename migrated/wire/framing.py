"""Messages between shims to frames, a length and a body, and back.  Pure."""

from __future__ import annotations

import msgspec

from migrated.core.msgpack_paths import decode, encode
from migrated.wire.messages import AnyMessage, BadMessage

FRAME_LIMIT_BYTES = 16 << 20
"""Longest frame between shims: the small CRIU images of a process with many mappings travel in one."""

_LENGTH_BYTES = 4
_decoder: msgspec.msgpack.Decoder[AnyMessage] = msgspec.msgpack.Decoder(AnyMessage)


def pack(message: AnyMessage) -> bytes:
    """One frame.  Raises BadMessage when it would be longer than FRAME_LIMIT_BYTES."""
    body = encode(message)
    if len(body) > FRAME_LIMIT_BYTES:
        raise BadMessage(f"{type(message).__name__} of {len(body)} bytes is longer than {FRAME_LIMIT_BYTES}")
    return len(body).to_bytes(_LENGTH_BYTES, "big") + body


def unpack(body: bytes | memoryview) -> AnyMessage:
    """The message in a frame's body.  Raises BadMessage."""
    try:
        return decode(body, _decoder)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(str(error)) from None


def frame_length(head: bytes) -> int:
    """Length of the body announced by the four bytes `head`.  Raises BadMessage beyond the limit."""
    length = int.from_bytes(head, "big")
    if length > FRAME_LIMIT_BYTES:
        raise BadMessage(f"{length} bytes were announced, {FRAME_LIMIT_BYTES} are allowed")
    return length
