"""Ends work that only serves an answer, once nobody waits for that answer.

The control socket, the server for other nodes and the hpc tree each handle a request within `serving`.  A handler is
not cancelled as a whole, because work such as a move must run to its end.  It does the rest within `while_wanted`.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from omprotocol.errors import MosixError

LOOK_S: Final = 0.1
"""How often a client is looked at while work is done for it."""


@dataclass
class _Client:
    name: str
    has_left: Callable[[], bool]


def _never() -> bool:
    return False


_DAEMON: Final = _Client("daemon", _never)
_client: Final = ContextVar("client", default=_DAEMON)


@contextlib.contextmanager
def serving(name: str, has_left: Callable[[], bool]) -> Iterator[None]:
    """Handle one request.  `name` says whose it is, such as "uid 1000".  `has_left` must not block."""
    token = _client.set(client := _Client(name, has_left))
    try:
        yield
    finally:
        client.has_left = _never  # a task that the handler has started goes on after the answer
        _client.reset(token)


def client_name() -> str:
    """Whose request this task handles."""
    return _client.get().name


@contextlib.asynccontextmanager
async def while_wanted() -> AsyncIterator[None]:
    """Cancel the block when the client has left, or skip it if it has already.  Raises MosixError `interrupted`."""
    client, loop = _client.get(), asyncio.get_running_loop()
    interrupted = MosixError("interrupted", "The caller has gone, so its request is not finished.")
    if client.has_left():
        raise interrupted
    next_look: asyncio.TimerHandle

    def look() -> None:
        nonlocal next_look
        if client.has_left():
            limit.reschedule(loop.time())
        else:
            next_look = loop.call_later(LOOK_S, look)

    next_look = loop.call_later(LOOK_S, look)
    try:
        async with asyncio.timeout(None) as limit:
            yield
    except TimeoutError:
        if limit.expired():
            raise interrupted from None
        raise
    finally:
        next_look.cancel()
