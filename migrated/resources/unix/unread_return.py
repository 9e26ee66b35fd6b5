"""Gives a returning process the unix connections that it has not accepted, and the data that it has not read.

No system call can put either back.  So the process gets a new connection, which the shim joins to the old one until
that ends, as a Feed does for a pipe.  SO_PEERCRED then gives the peer's user and the shim's PID.
"""

import asyncio
import contextlib
import select
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from migrated.linux.credentials import Credentials
from migrated.linux.queues import enlarge_send_buffer
from migrated.linux.socket_options import Option
from migrated.probe.sockets.state import polled
from migrated.relay.holders import Holders
from migrated.relay.home_end import HomeRelay, peer_of, socket_of, type_of
from migrated.relay.joins import forward, join_while_held, peer_user
from migrated.relay.packet_framing import unframed
from migrated.resources.unix.internal import RecreatedSockets
from migrated.resources.unix.listen_home import BACKLOG_PAUSE_S, connect_to
from migrated.resources.unix.messages import InternalSocket

_BACKLOG_TRIES = 6000
"""About a minute.  The wait must end, because it keeps open a listener that the process may have closed."""
SHIM_END = "the shim's end"


def can_join(relay: HomeRelay) -> bool:
    """Whether the shim is to read this socket on behalf of a process at home."""
    return relay.is_socket and relay.fd >= 0


def replace_socket(relay: HomeRelay, link: str, unread: bytes, options: list[Option], names: Path) -> RecreatedSockets:
    """A connection to replace that of `relay`.  Its end `link` holds `unread`; the other is SHIM_END."""
    (own, peer), kind = relay.paths, type_of(relay.fd)
    parts = [unread] if kind == socket.SOCK_STREAM else unframed(unread)
    ends = (
        InternalSocket(link, SHIM_END, kind, parts, 0, options, own),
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


async def join(old: socket.socket, new: socket.socket, user: Credentials) -> None:
    """Forward data and descriptors between two connections until both directions have ended.  Owns both.

    `user`: that of the process at the other end of `new`.
    """
    with old, new:
        if new.type == socket.SOCK_SEQPACKET:
            enlarge_send_buffer(new)
            enlarge_send_buffer(old)
        await asyncio.gather(_forward(old, new, peer_user(old)), _forward(new, old, user))


def joining(relay: HomeRelay, link: str, made: RecreatedSockets, user: Credentials) -> Callable[[], Awaitable[None]]:
    """The task that forwards between the socket of `relay` and the result of `replace_socket`."""
    old = socket_of(relay.fd)
    if not relay.is_shared:
        return partial(join, old, made.copy_of(SHIM_END), user)
    with made.copy_of(link) as given:
        holders = Holders(given.fileno(), is_on_demand=relay.is_shared)
    if (new := made.copy_of(SHIM_END)).type != socket.SOCK_STREAM:
        enlarge_send_buffer(new)
    return partial(join_while_held, old, new, made.copy_of(link), user, holders)


def rejoining(old: socket.socket, listener: socket.socket, user: Credentials) -> Callable[[], Awaitable[None]]:
    """Connect to `listener` again for a connection that only the shim has accepted.  Owns both.

    Returns the task that joins the two.  If the backlog has room, the process finds the connection as soon as it runs.
    """
    client = Credentials(*peer_of(old.fileno()))
    try:
        new = connect_to(listener, client)
    except OSError:  # the task tries again, and reports any other cause
        return partial(_join_later, old, listener, client, user)
    listener.close()
    return partial(join, old, new, user)


async def _join_later(old: socket.socket, listener: socket.socket, client: Credentials, user: Credentials) -> None:
    new = None
    with old:
        with listener:
            for _ in range(_BACKLOG_TRIES):
                with contextlib.suppress(BlockingIOError):
                    new = connect_to(listener, client)
                    break
                await asyncio.sleep(BACKLOG_PAUSE_S)
        if new is not None:
            await join(old, new, user)


async def _forward(source: socket.socket, sink: socket.socket, sender: Credentials) -> None:
    await forward(source, sink, sender)
    source.shutdown(socket.SHUT_RD)
    sink.shutdown(socket.SHUT_RDWR if polled(source, 0) & select.POLLHUP else socket.SHUT_WR)
