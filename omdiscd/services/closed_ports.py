"""Finds the nodes whose TCP ports this node cannot reach.

Membership uses only UDP. A node behind a firewall can therefore be up, although no job can get there.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from typing import Any, Final

from omdiscd.admin.nodes import ASKED_AT_ONCE
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.spare_ports import listen_on_first_free
from omprotocol.errors import MosixError, PeerUnreachable
from omprotocol.timeouts import scaled

PEER_VERB: Final = "await-connection"
ANSWER_S: Final = scaled(3.0)
CONNECT_S: Final = scaled(1.5)
"""Long enough to repeat a lost SYN."""
CACHE_S: Final = 20.0


class ClosedPorts:
    """A service (see `omdiscd.cluster.service.Service`).  It tests only when it is asked."""

    def __init__(self, node: ThisNode, guest_ports: range) -> None:
        self._node = node
        self._guest_ports = guest_ports
        self._results: dict[int, tuple[float, int]] = {}
        self._testing = asyncio.Lock()
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the peer verb."""
        peer_verbs.add(PEER_VERB, self._await_connection)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Drop the node's cached result."""
        self._results.pop(member.node, None)

    async def reasons(self) -> dict[int, list[str]]:
        """For each node that is up but has a closed port, a reason that names the port."""
        async with self._testing:
            members = [member for member in self._node.members() if member.is_up]
            ports = await asyncio.gather(*map(self._cached, members))
        return {
            member.node: [f"its TCP port {port} cannot be reached; run 'mosctl doctor {member.node}'"]
            for member, port in zip(members, ports, strict=True)
            if port
        }

    async def _cached(self, member: MemberView) -> int:
        expires_at, port = self._results.get(member.node, (0.0, 0))
        if time.monotonic() >= expires_at:
            async with self._slots:
                port = await self._closed_port(member)
            self._results[member.node] = time.monotonic() + CACHE_S, port
        return port

    async def _closed_port(self, member: MemberView) -> int:
        """Try the peer port, then one port for guests.  Returns the port that is closed, or 0."""
        closed = 0

        async def connect(listening: dict[str, Any]) -> None:
            nonlocal closed
            port = listening.get("port")
            if isinstance(port, int) and 0 < port < 1 << 16 and not await _connects(member.address, port):
                closed = port

        try:
            await self._node.call_peer(member.node, PEER_VERB, {}, ANSWER_S, connect)
        except MosixError as error:
            # An older release answers with an error, and a busy daemon answers late.  Neither has a closed port.
            is_silent = isinstance(error, PeerUnreachable) and not closed
            if is_silent and not await _connects(member.address, member.peer_port):
                return member.peer_port
        return closed

    async def _await_connection(self, peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        """Listen on a port for guests, and name it to the caller.  A port without a listener would look closed."""
        with listen_on_first_free(self._node.address, self._guest_ports) as listener:
            await peer.progress({"port": listener.getsockname()[1]})
            with contextlib.suppress(TimeoutError):  # the caller has seen that its connection has failed
                async with asyncio.timeout(2 * ANSWER_S):
                    connection, _ = await asyncio.get_running_loop().sock_accept(listener)
                    connection.close()
        return {}


async def _connects(address: str, port: int) -> bool:
    """Whether the other kernel accepts a connection.  In a thread, so that a busy event loop causes no time-out."""
    try:
        (await asyncio.to_thread(socket.create_connection, (address, port), CONNECT_S)).close()
    except OSError:
        return False
    return True
