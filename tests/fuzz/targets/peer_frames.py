"""The frames between two daemons, and the errors in them, which a daemon passes on to its client."""

import asyncio

from omprotocol.errors import MosixError
from omprotocol.frames import FrameError, encode_frame, read_frame
from omprotocol.reason import Reason

_ERROR = MosixError("refused", "It stays.", 3).because(Reason("monkey", "shared", {"pid": 7}, "It shares.", "Wait."))
SEEDS = [
    encode_frame({"v": 1, "verb": "ping", "args": {"pid": 7}, "progress": True}),
    encode_frame({"progress": {"phase": "dump"}}) + encode_frame({"ok": False, "error": _ERROR.to_wire()}),
]


async def _read_all(data: bytes) -> bool:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    try:
        while (frame := await read_frame(reader)) is not None:
            encode_frame(MosixError.from_wire(frame.get("error")).to_wire())
    except FrameError:
        return False
    return True


def run(data: bytes) -> bool:
    return asyncio.run(_read_all(data))
