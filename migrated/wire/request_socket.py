"""The request socket of a home shim or a placer: the encoding of its lines, the client, and a placer's server.

A line is one JSON object.  It passes through the `json` module, because msgspec's own codec rejects the lone surrogates
that stand for the bytes of a name which is not UTF-8.
"""

import asyncio
import contextlib
import json
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from migrated.wire.requests import AnswerLine, MoveProgress, ProgressLine, ReportProgress, ShimRequest
from migrated.wire.standing_requests import PlacerRequest
from omprotocol.errors import MosixError
from omprotocol.reason import as_text

_log = logging.getLogger(__name__)
SOCKET_NAME: Final = "control"
"""The socket's name in the shim's directory."""
_ANSWER_BYTES: Final = 1 << 20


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


def decode_reply[Result](line: bytes, result: type[Result]) -> ProgressLine | AnswerLine[Result]:
    """Decode a shim's line, whose result has the type `result`.  Raises like `decode_request`."""
    fields = json.loads(line)
    if isinstance(fields, dict) and "progress" in fields:
        return msgspec.convert(fields, ProgressLine)
    return msgspec.convert(fields, AnswerLine[result], str_keys=True)  # type: ignore[valid-type]


async def send_request[Result](
    work_dir: Path, request: ShimRequest | PlacerRequest, result: type[Result], progress: ReportProgress | None = None
) -> AnswerLine[Result] | None:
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


async def lines_from_shim(work_dir: Path, sent: bytes) -> AsyncGenerator[bytes]:
    """Send `sent` to the shim in `work_dir`, and yield its lines.  They end when it is gone or cannot be reached."""
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_unix_connection(work_dir / SOCKET_NAME, limit=_ANSWER_BYTES)
        with contextlib.closing(writer):
            writer.write(sent)
            while line := await reader.readline():
                yield line


async def serve_placer_requests(
    directory: Path, handle: Callable[[PlacerRequest, ReportProgress], Awaitable[msgspec.Struct]]
) -> asyncio.Server:
    """Listen in `directory`.  `handle` returns a request's result or raises MosixError; requests run side by side."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def progress(step: MoveProgress) -> None:
            writer.write(encode_line(ProgressLine(step)))

        # An error here means that the client has gone, or was not the daemon.
        with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):
            fields = json.loads(await reader.readline())
            result, failure = None, None
            try:
                result = await handle(_placer_request(fields), progress)
            except MosixError as error:
                failure = error.to_wire()
            except Exception as error:
                _log.exception("placer.request_failed")
                failure = MosixError("internal", f"The placer failed ({error}); see the system log.", 255).to_wire()
            writer.write(encode_line(AnswerLine(ok=failure is None, over=False, result=result, error=failure)))
            await writer.drain()

    server = await asyncio.start_unix_server(serve, directory / SOCKET_NAME)
    (directory / SOCKET_NAME).chmod(0o600)
    return server


def _placer_request(fields: object) -> PlacerRequest:
    try:
        request: PlacerRequest = msgspec.convert(fields, PlacerRequest)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The placer knows no such request: {error}.") from None
    return request
