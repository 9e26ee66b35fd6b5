"""The proxy namespace, whose sockets at home act as the body's TCP peers.  namespaces.py sets it up."""

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Callable

from migrated.core.ip_packets import Address, is_loopback_6
from migrated.images.tcp import FIRST_SEQUENCE, SEGMENT_BYTES, WINDOW_SCALE
from migrated.linux.netns import inside
from migrated.resources.inet.namespaces import create_proxy_namespace
from migrated.resources.inet.replacement.tcp_queues import (
    RECEIVE_QUEUE,
    SEND_QUEUE,
    TCP_QUEUE_SEQ,
    TCP_REPAIR,
    TCP_REPAIR_QUEUE,
)

_TRANSPARENT = {socket.AF_INET: (socket.SOL_IP, 19), socket.AF_INET6: (socket.IPPROTO_IPV6, 75)}
_BATCH = 64
_TCP_REPAIR_OPTIONS = 22
_MAXIMUM_SEGMENT, _WINDOW, _SELECTIVE_ACKS, _TIMESTAMPS = 2, 3, 4, 8
_BUSY_S = 0.002
_FRAME_BYTES = 10 + 65535


class ProxyNamespace:
    """One proxy namespace, created when the body first needs it.  `on_frame` gets its packets for the body."""

    def __init__(self, on_frame: Callable[[bytes], None], is_busy: Callable[[], bool]) -> None:
        """Create the namespace.  Blocks for about 10 ms.  Raises OSError.

        No packet is forwarded to the body before `resume`, or while `is_busy` returns True.
        """
        self._namespace, self._tunnel, self._loopback = create_proxy_namespace()
        self._on_frame = on_frame
        self._is_busy = is_busy
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def resume(self) -> None:
        """Forward packets to the body."""
        self._loop.add_reader(self._tunnel, self._read)

    def pause(self) -> None:
        """Leave packets for the body queued in the TUN device."""
        self._loop.remove_reader(self._tunnel)
        if self._timer is not None:
            self._timer.cancel()

    def inject(self, frame: bytes) -> None:
        """Inject a frame from the body.  It is dropped if the queue is full, as on any network."""
        if is_loopback_6(frame):
            self._loopback.put(frame)
            return
        with contextlib.suppress(OSError):
            os.write(self._tunnel, frame)

    def listen(self, address: Address) -> socket.socket:
        """Listen on a peer's address for connections from the body.  Raises OSError."""
        sock = self.open(address)
        sock.listen()
        return sock

    def call(self, source: Address, target: Address) -> socket.socket:
        """Start a non-blocking connect from the peer address `source` to the body.  Raises OSError."""
        sock = self.open(source)
        with contextlib.suppress(BlockingIOError):
            sock.connect(target)
        return sock

    def adopt(self, source: Address, target: Address) -> socket.socket:
        """Create the peer's end of a connection that CRIU restores in the body (migrated.images.tcp).

        Raises OSError.
        """
        sock = self.open(source, repaired=True)
        for queue in (RECEIVE_QUEUE, SEND_QUEUE):
            sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, queue)
            sock.setsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ, struct.pack("I", FIRST_SEQUENCE))
        sock.connect(target)
        scales = WINDOW_SCALE | WINDOW_SCALE << 16
        # Without timestamps, TIME_WAIT would bar the peer's next connection from the same port for a minute.
        options = struct.pack(
            "8I", _MAXIMUM_SEGMENT, SEGMENT_BYTES, _WINDOW, scales, _SELECTIVE_ACKS, 0, _TIMESTAMPS, 0
        )
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR_OPTIONS, options)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 0)
        # Leaving repair mode clears this option.  Without it, the body could not connect to the same peer again.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return sock

    def open(self, address: Address, *, repaired: bool = False) -> socket.socket:
        """A TCP socket bound to any address.  With `repaired`, it connects without a handshake.  Raises OSError."""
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
        """Close the namespace and its TUN device.  Sockets that remain in it can no longer reach the body."""
        self.pause()
        self._loopback.close()
        os.close(self._tunnel)
        os.close(self._namespace)

    def _read(self) -> None:
        if self._is_busy():
            self._loop.remove_reader(self._tunnel)
            self._timer = self._loop.call_later(_BUSY_S, self.resume)
        else:
            self.flush()

    def flush(self) -> None:
        """Forward a batch of the queued packets now."""
        for _ in range(_BATCH):
            try:
                frame = os.read(self._tunnel, _FRAME_BYTES)
            except BlockingIOError:
                return
            self._on_frame(frame)


def family_of(address: Address) -> socket.AddressFamily:
    """AF_INET or AF_INET6."""
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


def normalize_address(address: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Host and port, with an IPv4-mapped IPv6 address converted to IPv4."""
    return address[0].removeprefix("::ffff:") if "." in address[0] else address[0], address[1]
