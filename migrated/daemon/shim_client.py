"""The client for a home shim's control socket: one JSON request, then progress lines and one answer."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL
from omprotocol.errors import MosixError

_LINE_BYTES = 1 << 20
Progress = Callable[[dict[str, Any]], Awaitable[None]]
Sequel = Awaitable[dict[str, Any]]


class ShimAnswer(msgspec.Struct):
    """A shim's answer: a result or an error.  `over` means that the shim exits after it."""

    result: dict[str, Any] | None = None
    error: Any = None
    over: bool = False

    @property
    def is_late(self) -> bool:
        """Whether the process had already come home when the shim received the request."""
        return self.result is None and MosixError.from_wire(self.error).code == "at-home"

    def value(self) -> dict[str, Any]:
        """Return the result, or raise the error as MosixError."""
        if self.result is None:
            raise MosixError.from_wire(self.error)
        return self.result


class ShimStatus(msgspec.Struct):
    """The status that a daemon needs to adopt a shim.

    Shims outlive upgrades and downgrades, so these fields must never change.
    """

    state: str
    node: int
    uid: int
    moves: int
    members: dict[int, int]
    shim_pid: int
    protocol: int = FIRST_PROTOCOL


class ShimExited(MosixError):
    """The shim exited normally before it received the request.  The caller should retry."""

    def __init__(self, pid: int) -> None:
        super().__init__("busy", f"Process {pid} is being moved already.", 255)


async def ask_shim(
    work_dir: Path, request: dict[str, Any], progress: Progress | None, sequel: Sequel | None = None
) -> ShimAnswer | None:
    """Send `request` to the shim in `work_dir`.  Returns None if there is no shim or it exits without an answer.

    `sequel` is a second part of the request; it is sent when it becomes available, while the shim is already working.
    There is no timeout: the call waits as long as the shim lives.
    """
    try:
        reader, writer = await asyncio.open_unix_connection(work_dir / "control", limit=_LINE_BYTES)
    except OSError:
        return None
    try:
        writer.write(json.dumps(request | {"has_sequel": sequel is not None}).encode() + b"\n")
        if sequel is not None:
            line = json.dumps(await sequel).encode() + b"\n"
            if not writer.is_closing():
                writer.write(line)
        while line := await _line(reader):
            answer = json.loads(line)
            if "progress" not in answer:
                return ShimAnswer(answer.get("result"), answer.get("error"), bool(answer.get("over")))
            if progress is not None:
                await progress(answer["progress"])
    finally:
        writer.close()
    return None


async def _line(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.readline()
    except OSError:
        return b""
