"""Tests whether one node can reach the TCP ports of another, through the peer verb `doctor.connect`.

A closed port and one that a firewall rejects look alike, so the node under test listens, on the lowest and the
highest free port for guests, and asks the other to connect.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import time
from collections.abc import Callable
from typing import Annotated, Any, TypeVar

import msgspec

from omdiscd.cluster.node import PEER_TIMEOUT_S, ThisNode
from omdiscd.configuration.config import Port
from omdiscd.io.peer_server import PeerCaller
from omdiscd.io.spare_ports import listen_on_first_free
from omprotocol.certificates import client_context, node_name
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CONNECT_VERB = "doctor.connect"
CONNECT_S = scaled(3.0)
_MFS_START_S = scaled(8.0)
"""How long after the daemon the MFS server may start.  `mosctl join` tests a daemon that has only just started."""
_POLL_S = 0.2
_Ports = Annotated[list[Port], msgspec.Meta(max_length=2)]
_Form = TypeVar("_Form")
Tried = list[tuple[int, str]]
"""Each port and why it could not be reached, empty if it could."""


class _Request(msgspec.Struct):
    """The ports to test. `tls` lists those whose servers would log a connection without a handshake as an intrusion."""

    plain: _Ports
    tls: _Ports


class PortTests:
    """Tests TCP ports between two nodes. `serves_files` returns whether this node's MFS port is open."""

    def __init__(self, node: ThisNode, guest_ports: range, serves_files: Callable[[], bool]) -> None:
        self._node = node
        self._guest_ports = guest_ports
        self._serves_files = serves_files

    async def tried_by(self, other: int) -> Tried:
        """Have that node connect to the ports of this one. Raises MosixError if it cannot be asked."""
        network = self._node.config.network
        serves_files = self._serves_files()
        if serves_files:
            await self._until_listening(network.mfs_port)
        with contextlib.ExitStack() as listeners:
            plain = []
            for ports in (self._guest_ports, reversed(self._guest_ports)):
                with contextlib.suppress(MosixError):  # all in use by guests, so they are reachable
                    plain.append(listeners.enter_context(listen_on_first_free(self._node.address, ports)))
            request = _Request(
                plain=[listener.getsockname()[1] for listener in plain],
                tls=[network.peer_port, *([network.mfs_port] if serves_files else [])],
            )
            answer = await self._node.call_peer(other, CONNECT_VERB, msgspec.to_builtins(request), PEER_TIMEOUT_S)
        return checked(answer.get("tried"), Tried)

    async def connect(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        """The handler of CONNECT_VERB. It connects to the asking node only."""
        request = checked(args, _Request)
        member = self._node.member(peer.node)
        address = member.address if member is not None else peer.address
        tls = self._tls_to(peer.node)
        ports = [*request.plain, *request.tls]
        errors = await asyncio.gather(*(_connect(address, port, tls if port in request.tls else {}) for port in ports))
        return {"tried": list(zip(ports, errors, strict=True))}

    async def _until_listening(self, port: int) -> None:
        """Wait for the MFS server, which starts just after the daemon; its absence would look like a firewall."""
        node, deadline = self._node, time.monotonic() + _MFS_START_S
        while await _connect(node.address, port, self._tls_to(node.number)) and time.monotonic() < deadline:
            await asyncio.sleep(_POLL_S)

    def _tls_to(self, node: int) -> dict[str, Any]:
        return {"ssl": client_context(self._node.identity), "server_hostname": node_name(node)}


def checked(raw: object, form: type[_Form]) -> _Form:
    """Convert data from another node to the type `form`. Raises MosixError `bad-request`."""
    try:
        return msgspec.convert(raw, form)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The other node's check is not understood: {error}.") from None


async def _connect(address: str, port: int, options: dict[str, Any]) -> str:
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(address, port, **options)
    except TimeoutError:
        return "no answer"
    except ssl.SSLError:
        return "another program answers"
    except OSError as error:
        return os.strerror(error.errno) if error.errno else "the connection was lost"
    writer.close()
    return ""
