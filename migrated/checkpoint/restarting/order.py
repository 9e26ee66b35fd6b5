"""The daemon's side of the starter."""

import asyncio
import json
import sys
from typing import Final

import msgspec

from migrated.wire.requests import CallerSocket
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_STARTER: Final = "migrated.checkpoint.restarting.starter"
_TIMEOUT_S: Final = scaled(60.0)


class StartOrder(msgspec.Struct):
    """The arguments of the verb `restart`."""

    caller: CallerSocket


async def start_restarter(order: StartOrder) -> None:
    """Return when a restarter waits at the caller's socket.  Raises MosixError."""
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
