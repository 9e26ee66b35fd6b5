"""Gives a returning process the connections that it has not accepted, and the data that it has not read of others.

No system call can put either back.  So the process gets a new connection, which the shim joins to the old one until
that ends, as a Feed does for a pipe.  SO_PEERCRED then gives the peer's user and the shim's PID.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import socket
import struct
from pathlib import Path

from migrated.linux.credentials import Credentials
from migrated.linux.poll import until_readable, until_writable
from migrated.linux.queues import unread_bytes
from migrated.linux.socket_options import Option
from migrated.probe.socket_state import polled
from migrated.relay.home_end import HomeRelay, peer_of, socket_of, type_of
from migrated.relay.packet_framing import unframed
from migrated.relay.socket_ends import enlarge_send_buffer
from migrated.resources.unix.internal import RecreatedSockets
from migrated.resources.unix.listen_home import BACKLOG_PAUSE_S, connect_to
from migrated.resources.unix.messages import InternalSocket

_CHUNK_BYTES = 65536
_CONTROL_BYTES = socket.CMSG_SPACE(253 * 4)  # SCM_MAX_FD descriptors
_BACKLOG_TRIES = 6000
"""About a minute.  The wait must end, because it keeps open a listener that the process may have closed."""
SHIM_END = "the shim's end"


def can_join(relay: HomeRelay) -> bool:
    """Whether the shim may read this socket on behalf of a process at home."""
    return relay.is_socket and relay.fd >= 0 and not relay.is_shared and type_of(relay.fd) != socket.SOCK_DGRAM


def pair_with_unread(
    relay: HomeRelay, link: str, unread: bytes, options: list[Option], names: Path
) -> RecreatedSockets:
    """A connection to replace that of `relay`.  Its end `link` holds `unread`; the other is SHIM_END."""
    (own, peer), kind = relay.paths, type_of(relay.fd)
    ends = (
        InternalSocket(
            link, SHIM_END, kind, [unread] if kind == socket.SOCK_STREAM else unframed(unread), 0, options, own
        ),
        InternalSocket(SHIM_END, link, kind, [], 0, [], peer),
    )
    return RecreatedSockets(ends, Credentials(*peer_of(relay.fd)), names)


def copy_shutdown(relay: HomeRelay, pair: RecreatedSockets) -> None:
    """If the old connection can send no more, make the new one fail in the same way before the process runs."""
    with socket_of(relay.fd) as old, pair.copy_of(SHIM_END) as new:
        try:
            if old.type == socket.SOCK_STREAM or polled(old, 0) & select.POLLHUP:  # or it would send an empty packet
                old.send(b"", socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        except ConnectionError:
            new.shutdown(socket.SHUT_RD)


async def join(old: socket.socket, new: socket.socket) -> None:
    """Forward data and descriptors between two connections until both directions have ended.  Owns both."""
    with old, new:
        if new.type == socket.SOCK_SEQPACKET:
            enlarge_send_buffer(new)
            enlarge_send_buffer(old)
        await asyncio.gather(_forward(old, new), _forward(new, old))


async def join_unaccepted(old: socket.socket, listener: socket.socket) -> None:
    """Connect to `listener` again for a connection that only the shim has accepted, and join the two.  Owns both."""
    new, client = None, Credentials(*peer_of(old.fileno()))
    with old:
        with listener:
            for _ in range(_BACKLOG_TRIES):
                with contextlib.suppress(BlockingIOError):
                    new = connect_to(listener, client)
                    break
                await asyncio.sleep(BACKLOG_PAUSE_S)
        if new is not None:
            await join(old, new)


async def _forward(source: socket.socket, sink: socket.socket) -> None:
    """Never changes file status flags, which the process may share."""
    with contextlib.suppress(ConnectionError):  # a peer has closed its end
        while True:
            await until_readable(source.fileno())
            count = max(_CHUNK_BYTES, unread_bytes(source))  # a packet must not be cut
            data, control, _, _ = source.recvmsg(count, _CONTROL_BYTES, socket.MSG_DONTWAIT)
            if not (data or unread_bytes(source)) and polled(source, select.POLLRDHUP) & select.POLLRDHUP:
                break
            await _send(sink, data, b"".join(one for _, kind, one in control if kind == socket.SCM_RIGHTS))
    source.shutdown(socket.SHUT_RD)
    sink.shutdown(socket.SHUT_RDWR if polled(source, 0) & select.POLLHUP else socket.SHUT_WR)


async def _send(sink: socket.socket, data: bytes, fds: bytes) -> None:
    """Closes `fds`, an array of descriptors."""
    control = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, fds)] if fds else []
    try:
        while True:
            try:
                data, control = data[sink.sendmsg([data], control, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL) :], []
                if not data:
                    return
            except BlockingIOError:
                await until_writable(sink.fileno())
    finally:
        for (fd,) in struct.iter_unpack("i", fds):
            os.close(fd)
