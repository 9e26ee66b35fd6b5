"""Everybody a body away talks with, as sockets of home's: see `spaces` for the namespace they live in."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Callable

from migrated.core.ip_packets import Address, is_loopback_6
from migrated.images.tcp import FIRST_SEQUENCE, SEGMENT_BYTES, WINDOW_SCALE
from migrated.linux.netns import inside
from migrated.resources.inet.namespaces import make_world

_TRANSPARENT = {socket.AF_INET: (socket.SOL_IP, 19), socket.AF_INET6: (socket.IPPROTO_IPV6, 75)}
_BATCH = 64
TCP_REPAIR, _TCP_REPAIR_QUEUE, _TCP_QUEUE_SEQ, _TCP_REPAIR_OPTIONS = 19, 20, 21, 22
_RECEIVE_QUEUE, _SEND_QUEUE = 1, 2
_MAXIMUM_SEGMENT, _WINDOW, _SELECTIVE_ACKS = 2, 3, 4
_BUSY_S = 0.002
_FRAME_BYTES = 10 + 65535


class World:
    """One world.  Made when the body first needs it; `close` ends it.  `on_frame` gets what it says to the body."""

    def __init__(self, on_frame: Callable[[bytes], None], is_busy: Callable[[], bool]) -> None:
        """Silent until `resume`, and while `is_busy`.  Blocks for some 10 ms.  Raises OSError."""
        self._namespace, self._tunnel, self._loopback = make_world()
        self._on_frame = on_frame
        self._is_busy = is_busy
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def resume(self) -> None:
        """Pass on what is said to the body."""
        self._loop.add_reader(self._tunnel, self._read)

    def pause(self) -> None:
        """Keep what is said to the body."""
        self._loop.remove_reader(self._tunnel)
        if self._timer is not None:
            self._timer.cancel()

    def say(self, frame: bytes) -> None:
        """A frame of the body's.  One that does not fit is lost, as on any network."""
        if is_loopback_6(frame):
            self._loopback.put(frame)
            return
        with contextlib.suppress(OSError):
            os.write(self._tunnel, frame)

    def listen(self, address: Address) -> socket.socket:
        """Be somebody who accepts connections of the body.  Raises OSError."""
        sock = self.open(address)
        sock.listen()
        return sock

    def call(self, source: Address, target: Address) -> socket.socket:
        """Begin a connection from somebody to the body; writable when it is decided.  Raises OSError."""
        sock = self.open(source)
        with contextlib.suppress(BlockingIOError):
            sock.connect(target)
        return sock

    def adopt(self, source: Address, target: Address) -> socket.socket:
        """The other end of a connection that the body has from CRIU (`migrated.images.tcp`).  Raises OSError."""
        sock = self.open(source, repaired=True)
        for queue in (_RECEIVE_QUEUE, _SEND_QUEUE):
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR_QUEUE, queue)
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_QUEUE_SEQ, struct.pack("I", FIRST_SEQUENCE))
        sock.connect(target)
        scales = WINDOW_SCALE | WINDOW_SCALE << 16
        options = struct.pack("6I", _MAXIMUM_SEGMENT, SEGMENT_BYTES, _WINDOW, scales, _SELECTIVE_ACKS, 0)
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR_OPTIONS, options)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 0)
        # That has ended with the repair; without it the body could not call the same peer once more.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return sock

    def open(self, address: Address, *, repaired: bool = False) -> socket.socket:
        """A TCP socket with this address, whoever's it is; `repaired`: it will be connected without a word.  Raises
        OSError.
        """
        family = family_of(address)
        with inside(self._namespace):
            sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        try:
            sock.setsockopt(*_TRANSPARENT[family], 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if repaired:
                sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            sock.bind(address)
        except OSError:
            sock.close()
            raise
        return sock

    def close(self) -> None:
        """End it; what still lives in it loses its way."""
        self.pause()
        self._loopback.close()
        os.close(self._tunnel)
        os.close(self._namespace)

    def _read(self) -> None:
        if self._is_busy():
            self._loop.remove_reader(self._tunnel)
            self._timer = self._loop.call_later(_BUSY_S, self.resume)
            return
        for _ in range(_BATCH):
            try:
                frame = os.read(self._tunnel, _FRAME_BYTES)
            except BlockingIOError:
                return
            self._on_frame(frame)


def family_of(address: Address) -> socket.AddressFamily:
    """AF_INET or AF_INET6."""
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


def plain(address: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Host and port; an IPv4 address as an IPv6 socket has it becomes one."""
    return address[0].removeprefix("::ffff:") if "." in address[0] else address[0], address[1]
