"""On the host: reads the TCP connections that a stopped body has made with itself and not accepted.

That is possible only by accepting them.  So each client then connects again and repeats its data, which leaves the
listeners as they were.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import Collection
from typing import Final

from migrated.core.ip_packets import TCP, Address
from migrated.linux.netns import inside
from migrated.linux.queues import disconnect_socket
from migrated.probe.socket_state import describe, sockets_of
from migrated.resources.inet.addresses import UnacceptedConnection
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.unread import take_unaccepted
from omprotocol.timeouts import scaled

_TIMEOUT_S: Final = scaled(5.0)


async def read_own_calls(pids: Collection[int]) -> list[tuple[str, UnacceptedConnection]]:
    """See `ConnectionEnds.own_calls`.  No other connection may wait, and no client may have unsent data.

    Raises OSError.
    """
    with contextlib.ExitStack() as held:
        held.callback(os.close, namespace := os.open(f"/proc/{next(iter(pids))}/ns/net", os.O_RDONLY | os.O_CLOEXEC))
        clients: dict[tuple[Address, Address], socket.socket] = {}
        for sock in sockets_of(pids, TCP):
            if (found := describe(sock)) is not None and found.remote[1]:
                ends = normalize_address(found.local), normalize_address(found.remote)
                clients[ends] = held.enter_context(socket.socket(fileno=os.dup(sock.fileno())))
        calls = []
        for call in take_unaccepted(pids):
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


async def _repeat(client: socket.socket, remote: Address, call: UnacceptedConnection) -> None:
    loop, was_blocking = asyncio.get_running_loop(), os.get_blocking(client.fileno())
    client.setblocking(False)
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            await loop.sock_connect(client, remote)
            await loop.sock_sendall(client, call.data)
        if call.has_ended:
            client.shutdown(socket.SHUT_WR)
    finally:
        os.set_blocking(client.fileno(), was_blocking)
