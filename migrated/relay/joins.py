"""Forwards between a unix socket at home and the new one that a process has got in its place when it returned.

If other processes read the old socket too, the shim takes from it only what the process waits for, as while it was
away (`read_on_demand`).  File status flags are never changed, since those processes share them.
"""

import asyncio
import contextlib
import os
import select
import socket
import struct
from typing import Final

from migrated.linux.credentials import Credentials, as_sender
from migrated.linux.poll import until_readable, until_writable
from migrated.linux.queues import unread_bytes
from migrated.probe.sockets.state import polled
from migrated.relay.ancillary import Ancillary
from migrated.relay.holders import Holders
from migrated.relay.home_end import peer_of
from migrated.relay.socket_ends import shut_down

NOBODY: Final = Credentials(65534, 65534)
_CHUNK_BYTES: Final = 65536
_CONTROL_BYTES: Final = socket.CMSG_SPACE(253 * 4)  # SCM_MAX_FD descriptors


async def join_while_held(
    old: socket.socket, new: socket.socket, given: socket.socket, user: Credentials, holders: Holders
) -> None:
    """Forward until the `holders` of `given`, the peer of `new`, have closed it.  Owns the three sockets.

    Only their shutdown(2) shuts `old` down.  `given` is kept open until then, since its close would look the same.
    `user`: that of the process.
    """
    is_only_closed = False

    async def inward() -> None:
        await forward(old, new, peer_user(old), holders if holders.is_on_demand else None)
        shut_down(new, socket.SHUT_WR)

    async def outward() -> None:
        await forward(new, old, user)
        shut_down(new, socket.SHUT_RD)
        if not is_only_closed:
            shut_down(old, socket.SHUT_WR)

    with old, new, given:
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(inward())
            tasks.create_task(outward())
            await holders.until_gone()
            reading.cancel()
            is_only_closed = not polled(new, select.POLLRDHUP) & select.POLLRDHUP
            given.close()
            if new.type == socket.SOCK_DGRAM:  # it has no end of file otherwise
                shut_down(new, socket.SHUT_RD)


async def forward(
    source: socket.socket, sink: socket.socket, sender: Credentials, readers: Holders | None = None
) -> None:
    """Copy data and descriptors until either side has ended.  With `readers`, copy only what they wait for."""
    with contextlib.suppress(ConnectionError):  # a peer has closed its end
        while True:
            await until_readable(source.fileno())
            has_input = source.type == socket.SOCK_DGRAM or unread_bytes(source)
            count = await readers.until_waiting() if readers is not None and has_input else 0
            if source.type != socket.SOCK_STREAM:
                count = max(_CHUNK_BYTES, unread_bytes(source))  # a packet must not be cut
            elif readers is None:
                count = _CHUNK_BYTES
            data: bytes | None = None
            with contextlib.suppress(BlockingIOError):  # another reader was first
                if count:
                    data, control, _, _ = source.recvmsg(count, _CONTROL_BYTES, socket.MSG_DONTWAIT)
            if not (data or unread_bytes(source)) and polled(source, select.POLLRDHUP) & select.POLLRDHUP:
                return
            if data is not None:
                await _send(sink, data, b"".join(one for _, kind, one in control if kind == socket.SCM_RIGHTS), sender)


def peer_user(sock: socket.socket) -> Credentials:
    """The user of the socket's peer; NOBODY if the kernel does not know it."""
    uid, gid = peer_of(sock.fileno())
    return NOBODY if uid == -1 else Credentials(uid, gid)


def sent_by(sender: Credentials) -> Ancillary:
    """What a receiver with SO_PASSCRED is to see.  Data from a user must never appear to come from root."""
    return [as_sender(os.getpid(), sender.uid, sender.gid)]


async def _send(sink: socket.socket, data: bytes, fds: bytes, sender: Credentials) -> None:
    """Closes `fds`, an array of descriptors."""
    always = sent_by(sender)
    control = always + ([(socket.SOL_SOCKET, socket.SCM_RIGHTS, fds)] if fds else [])
    try:
        while True:
            try:
                count = sink.sendmsg([data], control, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
                data, control = data[count:], always
                if not data:
                    return
            except BlockingIOError:
                await until_writable(sink.fileno())
    finally:
        for (fd,) in struct.iter_unpack("i", fds):
            os.close(fd)
