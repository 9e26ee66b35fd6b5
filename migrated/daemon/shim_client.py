"""The daemon's talk with a home shim: one JSON line asked, progress lines and one answer back."""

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


class Answer(msgspec.Struct):
    """What the shim said: a result or an error, and whether that was its last word."""

    result: dict[str, Any] | None = None
    error: Any = None
    over: bool = False

    @property
    def is_late(self) -> bool:
        """The process had come home before the request was heard."""
        return self.result is None and MosixError.from_wire(self.error).code == "at-home"

    def value(self) -> dict[str, Any]:
        """The result.  Raises the error as MosixError."""
        if self.result is None:
            raise MosixError.from_wire(self.error)
        return self.result


class ShimStatus(msgspec.Struct):
    """What a daemon needs to adopt a shim.  Shims outlive upgrades and downgrades, so these fields never change."""

    state: str
    node: int
    uid: int
    moves: int
    members: dict[int, int]
    shim_pid: int
    protocol: int = FIRST_PROTOCOL


class ShimOver(MosixError):
    """The shim of a process ended by itself and did not hear the request: ask for it anew."""

    def __init__(self, pid: int) -> None:
        super().__init__("busy", f"Process {pid} is being moved already.", 255)


async def ask_shim(
    work_dir: Path, request: dict[str, Any], progress: Progress | None, sequel: Sequel | None = None
) -> Answer | None:
    """Ask the shim that works in `work_dir`; None when there is none, or it went away without an answer.

    `sequel` is said as soon as it is known, while the shim works.  Waits as long as that lives.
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
                return Answer(answer.get("result"), answer.get("error"), bool(answer.get("over")))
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
