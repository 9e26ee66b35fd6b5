"""Which files can be read, for descriptors of any number: select(2) knows the first 1024 only."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Sequence
from typing import TypeVar

_File = TypeVar("_File", int, socket.socket)


def readable(files: Sequence[_File], timeout_s: float | None = None) -> list[_File]:
    """Those that can be read at once, or have ended; blocks until there is one, at most `timeout_s`."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    ready = {number for number, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)}
    return [file for file in files if (file if isinstance(file, int) else file.fileno()) in ready]


async def until_readable(fd: int) -> None:
    """Return when it can be read, or has ended.  May be cancelled."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(fd, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(fd)
