"""A home shim's request socket: the encoding of its lines, and the client.

A line is one JSON object.  It passes through the `json` module, because msgspec's own codec rejects the lone surrogates
that stand for the bytes of a name which is not UTF-8.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from migrated.wire.requests import AnswerLine, Progress, ProgressLine, ShimRequest
from omprotocol.reason import as_text

SOCKET_NAME: Final = "control"
"""The socket's name in the shim's directory."""
_ANSWER_BYTES: Final = 1 << 20
_Result = TypeVar("_Result")


def encode_line(message: msgspec.Struct) -> bytes:
    """The line for `message`, with its newline."""
    return json.dumps(msgspec.to_builtins(message, enc_hook=as_text)).encode() + b"\n"


def as_json(message: msgspec.Struct) -> dict[str, Any]:
    """`message` as the JSON object that a verb passes on to its caller."""
    return dict(json.loads(encode_line(message)))


def decode_request(line: bytes) -> ShimRequest:
    """Raises msgspec.ValidationError for a request that this release does not know, ValueError if it is no JSON."""
    request: ShimRequest = msgspec.convert(json.loads(line), ShimRequest)
    return request


def decode_reply(line: bytes, result: type[_Result]) -> ProgressLine | AnswerLine[_Result]:
    """Decode a shim's line, whose result has the type `result`.  Raises like `decode_request`."""
    fields = json.loads(line)
    if isinstance(fields, dict) and "progress" in fields:
        return msgspec.convert(fields, ProgressLine)
    return msgspec.convert(fields, AnswerLine[result], str_keys=True)  # type: ignore[valid-type]


async def send_request(
    work_dir: Path, request: ShimRequest, result: type[_Result], progress: Progress | None = None
) -> AnswerLine[_Result] | None:
    """Send `request` to the shim in `work_dir`.  Returns None if there is no shim or it exits without an answer.

    Waits as long as the shim lives; each step of a move has its own deadline there.  Raises like `decode_request`.
    """
    async with contextlib.aclosing(lines_from_shim(work_dir, encode_line(request))) as lines:
        async for line in lines:
            reply = decode_reply(line, result)
            if not isinstance(reply, ProgressLine):
                return reply
            if progress is not None:
                await progress(reply.progress)
    return None


async def lines_from_shim(work_dir: Path, sent: bytes) -> AsyncGenerator[bytes, None]:
    """Send `sent` to the shim in `work_dir`, and yield its lines.  They end when it is gone or cannot be reached."""
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_unix_connection(work_dir / SOCKET_NAME, limit=_ANSWER_BYTES)
        with contextlib.closing(writer):
            writer.write(sent)
            while line := await reader.readline():
                yield line
