"""Tests whether this node can reach the TCP ports of another, for the doctor and for the list of usable nodes.

Membership uses only UDP.  A node behind a firewall can therefore be up, although no job can get there.  A port without
a listener would look closed too, so the other node listens on a free port for guests meanwhile.
"""

import asyncio
import contextlib
import os
import socket
import ssl
import time
from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec

from omdiscd.admin.nodes import ASKED_AT_ONCE
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.config import Port
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.spare_ports import listen_on_first_free
from omprotocol.certificates import client_context, node_name
from omprotocol.errors import MosixError, PeerUnreachable
from omprotocol.timeouts import scaled

PEER_VERB: Final = "await-connections"
ANSWER_S: Final = scaled(3.0)
CONNECT_S: Final = scaled(1.5)
"""Long enough to repeat a lost SYN."""
CACHE_S: Final = 20.0
_LISTEN_S: Final = 2 * ANSWER_S
_MFS_START_S: Final = scaled(8.0)
"""How long after the daemon the MFS server may start.  `mosctl join` tests a daemon that has only just started."""
_POLL_S: Final = 0.2
Tried = list[tuple[int, str]]
"""Each port and why it could not be reached, empty if it could."""


class _Listening(msgspec.Struct):
    guests: Annotated[list[Port], msgspec.Meta(max_length=2)]
    mfs: Port | None


class ClosedPorts:
    """A service (see `omdiscd.cluster.service.Service`).  It tests only when it is asked.

    `serves_files` returns whether this node's MFS port is open.
    """

    def __init__(self, node: ThisNode, guest_ports: range, serves_files: Callable[[], bool]) -> None:
        self._node = node
        self._guest_ports = guest_ports
        self._serves_files = serves_files
        self._results: dict[int, tuple[float, int]] = {}
        self._testing = asyncio.Lock()
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the peer verb."""
        peer_verbs.add(PEER_VERB, self._await_connections)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Drop the node's cached result."""
        self._results.pop(member.node, None)

    async def reasons(self) -> dict[int, list[str]]:
        """For each node that is up but has closed a port that jobs need, a reason that names the port."""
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
            tried: Tried = []
            async with self._slots:
                with contextlib.suppress(MosixError):  # a busy daemon answers late, which is no closed port
                    tried = await self.try_ports(member.node, is_thorough=False)
            port = next((port for port, error in tried if error), 0)
            self._results[member.node] = time.monotonic() + CACHE_S, port
        return port

    async def try_ports(self, node: int, *, is_thorough: bool) -> Tried:
        """Try a node's peer port, then its lowest free port for guests.  Raises MosixError if it cannot be asked.

        `is_thorough`: also its highest, and its MFS port.
        """
        if (member := self._node.member(node)) is None:
            raise MosixError("no-such-node", f"Node {node} is not a member.")
        tried: Tried = []

        async def connect(named: dict[str, Any]) -> None:
            tried[:] = (member.peer_port, ""), *await self._try_named(member, named)

        timeout_s = _MFS_START_S + _LISTEN_S + CONNECT_S if is_thorough else ANSWER_S
        try:
            await self._node.call_peer(node, PEER_VERB, {"all": is_thorough}, timeout_s, connect)
        except PeerUnreachable:
            if tried:  # it still waits at a closed port
                return tried
            if error := await _connect(member.address, member.peer_port):
                return [(member.peer_port, error)]
            raise
        return tried

    async def _try_named(self, member: MemberView, named: dict[str, Any]) -> Tried:
        try:
            listening = msgspec.convert(named, _Listening)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The ports of node {member.node} are not understood: {error}.") from None
        attempts = {port: _connect(member.address, port) for port in listening.guests}
        if listening.mfs:
            attempts[listening.mfs] = self._connect_to_mfs(member.node, member.address, listening.mfs)
        return list(zip(attempts, await asyncio.gather(*attempts.values()), strict=True))

    async def _connect_to_mfs(self, node: int, address: str, port: int) -> str:
        """Its server would log a connection without a handshake as an intrusion."""
        context = client_context(self._node.identity)
        return await _connect(address, port, lambda plain: context.wrap_socket(plain, server_hostname=node_name(node)))

    async def _await_connections(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        node, loop = self._node, asyncio.get_running_loop()
        is_thorough = args.get("all") is True
        mfs = node.config.network.mfs_port if is_thorough and self._serves_files() else None
        deadline = time.monotonic() + _MFS_START_S
        while mfs and await self._connect_to_mfs(node.number, node.address, mfs) and time.monotonic() < deadline:
            await asyncio.sleep(_POLL_S)
        with contextlib.ExitStack() as stack:
            listeners = []
            for ports in (self._guest_ports, self._guest_ports[::-1]) if is_thorough else (self._guest_ports,):
                with contextlib.suppress(MosixError):  # all in use by guests, so they are reachable
                    listeners.append(stack.enter_context(listen_on_first_free(node.address, ports)))
            await peer.progress({"guests": [listener.getsockname()[1] for listener in listeners], "mfs": mfs})
            with contextlib.suppress(TimeoutError):  # the caller has seen that its connection has failed
                async with asyncio.timeout(_LISTEN_S):
                    for listener in listeners:
                        (await loop.sock_accept(listener))[0].close()
        return {}


async def _connect(address: str, port: int, greet: Callable[[socket.socket], socket.socket] | None = None) -> str:
    """Why a connection fails, or empty.  In a thread, so that a busy event loop causes no time-out."""

    def connect() -> None:
        with socket.create_connection((address, port), CONNECT_S) as connection:
            if greet is not None:
                connection.settimeout(ANSWER_S)
                greet(connection).close()

    try:
        await asyncio.to_thread(connect)
    except TimeoutError:
        return "no answer"
    except ssl.SSLError:
        return "another program answers"
    except OSError as error:
        return os.strerror(error.errno) if error.errno else "the connection was lost"
    return ""
