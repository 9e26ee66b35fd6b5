"""On the host: reads the TCP connections that a stopped body has made with itself and not accepted.

That is possible only by accepting them.  So each client then connects again and repeats its data, which leaves the
listeners as they were.  It also fetches what a closed end has not sent yet.
"""

import asyncio
import contextlib
import os
import select
import socket
from collections.abc import Callable, Collection, Container, Iterator
from contextlib import AbstractContextManager
from ipaddress import ip_address
from typing import Final

from migrated.core.ip_packets import TCP, Address
from migrated.linux.netns import inside
from migrated.linux.queues import disconnect_socket, unsent_bytes
from migrated.probe.sockets.state import describe, polled, sockets_of
from migrated.resources.inet.addresses import UnacceptedConnection
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.shortcuts import Direction
from migrated.resources.inet.splice import ends_of
from migrated.resources.inet.unread import accept_all, read_available, take_connection
from omprotocol.timeouts import scaled

_TIMEOUT_S: Final = scaled(5.0)
_POLL_S: Final = 0.001
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE, _SO_BUF_LOCK = 32, 33, 72
_SPARE_BYTES, _ANY_QUEUE_BYTES = 1 << 20, 1 << 29


async def read_own_calls(
    pids: Collection[int], internal: Container[Direction], hand_back: Callable[[UnacceptedConnection], None]
) -> list[tuple[str, UnacceptedConnection]]:
    """See `ConnectionEnds.own_calls`.  No connect to a listener may complete meanwhile.  Raises OSError.

    `internal`: the connections that the body has with itself.  The others are removed, and given to `hand_back`.
    """
    with contextlib.ExitStack() as held:
        held.callback(os.close, namespace := os.open(f"/proc/{next(iter(pids))}/ns/net", os.O_RDONLY | os.O_CLOEXEC))
        clients: dict[tuple[Address, Address], socket.socket] = {}
        for sock in sockets_of(pids, TCP):
            if (found := describe(sock)) is not None and found.remote[1]:
                ends = normalize_address(found.local), normalize_address(found.remote)
                clients[ends] = held.enter_context(socket.socket(fileno=os.dup(sock.fileno())))
        own = []
        for end, caller in accept_all(pids):
            server = normalize_address(end.getsockname())
            if (ip_address(caller[0]).packed, caller[1], ip_address(server[0]).packed, server[1]) in internal:
                own.append((held.enter_context(end), caller, clients.get((caller, server))))
            else:
                hand_back(take_connection(end, caller))
        taken = [take_connection(end, caller, await _read_all(end, client)) for end, caller, client in own]
        calls = []
        for call in taken:
            if (client := clients.get((call.remote, call.local))) is not None:
                local, remote = client.getsockname(), client.getpeername()
                calls.append((f"socket:[{os.fstat(client.fileno()).st_ino}]", call))
                disconnect_socket(client)
                with contextlib.suppress(OSError):  # it has chosen its port itself, and has kept it
                    client.bind(local)
            else:
                calls.append(("", call))
                with inside(namespace):
                    client, remote = held.enter_context(socket.socket(family_of(call.local))), call.local
            await _repeat(client, remote, call)
        return calls


def family_of(address: Address) -> int:
    """The family of a socket that can connect to this normalized address."""
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


async def pull_from_closed(pids: Collection[int], senders: Container[tuple[Address, Address]]) -> None:
    """Have the body's sockets receive all that their closed peers have yet to send.  Raises OSError.

    `senders`: the local and remote addresses of those peers, whose own queues cannot be read.
    """
    for sock in sockets_of(pids, TCP):
        if (ends := ends_of(sock)) is not None and ends[::-1] in senders:
            with _buffer_of(sock, socket.SO_RCVBUF, _SO_RCVBUFFORCE, _ANY_QUEUE_BYTES):
                async with asyncio.timeout(_TIMEOUT_S):
                    while not polled(sock, select.POLLRDHUP):
                        with contextlib.suppress(BlockingIOError):  # this makes the kernel announce the new window
                            sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
                        await asyncio.sleep(_POLL_S)


def room_for(sock: socket.socket, data: bytes) -> AbstractContextManager[None]:
    """Enlarge the send buffer for this block, so that it takes `data` although nothing is read."""
    return _buffer_of(sock, socket.SO_SNDBUF, _SO_SNDBUFFORCE, len(data) + _SPARE_BYTES)


@contextlib.contextmanager
def _buffer_of(sock: socket.socket, option: int, forced: int, size_bytes: int) -> Iterator[None]:
    before, locks = (sock.getsockopt(socket.SOL_SOCKET, name) for name in (option, _SO_BUF_LOCK))
    sock.setsockopt(socket.SOL_SOCKET, forced, size_bytes)
    try:
        yield
    finally:
        sock.setsockopt(socket.SOL_SOCKET, forced, before // 2)  # the kernel doubles what it is given
        sock.setsockopt(socket.SOL_SOCKET, _SO_BUF_LOCK, locks)


async def _read_all(end: socket.socket, client: socket.socket | None) -> bytes:
    """Read until the stopped `client` has no unsent data.  One that is closed, None, sends end of file after it."""
    parts = []
    async with asyncio.timeout(_TIMEOUT_S):
        while True:
            data, has_ended = read_available(end)
            parts.append(data)
            if has_ended or (client is not None and not unsent_bytes(client)):
                return b"".join(parts)
            await asyncio.sleep(_POLL_S)


async def _repeat(client: socket.socket, remote: Address, call: UnacceptedConnection) -> None:
    loop, was_blocking = asyncio.get_running_loop(), os.get_blocking(client.fileno())
    client.setblocking(False)
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            await loop.sock_connect(client, remote)
            with room_for(client, call.data):
                await loop.sock_sendall(client, call.data)
        if call.has_ended:
            client.shutdown(socket.SHUT_WR)
    finally:
        os.set_blocking(client.fileno(), was_blocking)
