"""Waiting until descriptors are readable.  Avoids select(2), which handles only the first 1024."""

import asyncio
import select
import socket
from collections.abc import Sequence


def readable[File: (int, socket.socket)](files: Sequence[File], timeout_s: float | None = None) -> list[File]:
    """The files that are readable or at end-of-file.  Blocks until there is one, at most `timeout_s`."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    ready = {number for number, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)}
    return [file for file in files if (file if isinstance(file, int) else file.fileno()) in ready]


async def until_readable(fd: int) -> None:
    """Wait until `fd` is readable or at end-of-file.  May be cancelled."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(fd, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(fd)


async def until_writable(fd: int) -> None:
    """Wait until a write to `fd` would not block.  May be cancelled."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(fd, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_writer(fd)
