"""The daemon's side of the starter."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Annotated, Final

import msgspec

from migrated.checkpoint.file.records import ID_LIMIT, IDS_MAX
from migrated.resources.cputime.times import Nanoseconds
from migrated.wire.requests import CallerSocket
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_STARTER: Final = "migrated.checkpoint.restarting.starter"
_TIMEOUT_S: Final = scaled(60.0)


class StartOrder(msgspec.Struct):
    """All that root learns of a checkpoint: `SavedJob.ids` and `SavedJob.clocks_ns`."""

    caller: CallerSocket
    ids: Annotated[list[Annotated[int, msgspec.Meta(gt=1, lt=ID_LIMIT)]], msgspec.Meta(max_length=IDS_MAX)]
    clocks_ns: tuple[Nanoseconds, Nanoseconds]


async def start_keeper(order: StartOrder) -> None:
    """Return when a keeper waits at the caller's socket.  Raises MosixError."""
    pipe = asyncio.subprocess.PIPE
    starter = await asyncio.create_subprocess_exec(
        sys.executable, "-I", "-m", _STARTER, stdin=pipe, stdout=pipe, env={"LANG": "C.UTF-8"}, cwd="/"
    )
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            complaint, _ = await starter.communicate(msgspec.json.encode(order))
    except TimeoutError:
        starter.kill()
        complaint = b""
    if await starter.wait():
        raise MosixError("not-restarted", "the starter has failed; see the daemon's log")
    if complaint:
        raise MosixError.from_wire(json.loads(complaint))
