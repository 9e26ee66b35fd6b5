"""Notices that somebody uses a keyboard, a mouse, a button or the lid, on any desktop.

No event is ever read, so the daemon does not learn what is typed.  A device only has to become readable, and opening it
again empties its queue.  Source: Documentation/input/input.rst.
"""

import asyncio
import contextlib
import errno
import os
import select
from pathlib import Path
from typing import Final

from omdiscd.balancing.cgroups import read_file

_EV_KEY, _EV_SW = 1, 5
_OPERATED_BY_HAND: Final = 1 << _EV_KEY | 1 << _EV_SW
"""A device without keys, buttons or switches is a sensor, which reports all the time."""


class InputDevices:
    """The input devices of the machine.  `root` contains dev/ and sys/.  The caller must call `close`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._epoll = select.epoll()
        self._names: dict[int, str] = {}

    def has_input(self) -> bool:
        """Whether a device has been used since the last `renew`."""
        return any(not events & select.EPOLLHUP for _, events in self._epoll.poll(0))

    def renew(self) -> None:
        """Forget the input so far, and watch the devices that exist now.  Blocks.  Raises OSError."""
        for fd, _ in self._epoll.poll(0):
            self._epoll.unregister(fd)
            del self._names[fd]
            os.close(fd)
        for entry in self._root.glob("sys/class/input/event*"):
            is_new = entry.name not in self._names.values()
            if is_new and int(read_file(entry, "device/capabilities/ev") or "0", 16) & _OPERATED_BY_HAND:
                self._watch(entry.name)

    async def wait(self, timeout_s: float) -> None:
        """Return as soon as a device is used or unplugged, and after `timeout_s` at the latest."""
        loop, is_ready = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._epoll.fileno(), is_ready.set)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await is_ready.wait()
        finally:
            loop.remove_reader(self._epoll.fileno())

    def close(self) -> None:
        """Close all devices.  Blocks for some milliseconds for each."""
        self._epoll.close()
        while self._names:
            os.close(self._names.popitem()[0])

    def _watch(self, name: str) -> None:
        try:
            fd = os.open(self._root / "dev/input" / name, os.O_RDONLY | os.O_NONBLOCK)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENODEV, errno.ENXIO):  # unplugged just now
                return
            raise
        self._names[fd] = name
        self._epoll.register(fd, select.EPOLLIN)
