"""The member's side of a join: the verb `cluster.invite`, and one listener per invitation.

An invitation has a server of its own, which knows only the two verbs of `protocol`: a token never reaches the verbs
of the peer port. Invitations are kept in memory only, so they end with the daemon.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import Callable
from ipaddress import AddressValueError, IPv4Address
from typing import Any

import msgspec

from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry, PeerServer
from omdiscd.io.spare_ports import listen_on_first_free
from omdiscd.joining.protocol import INVITER, KEY_VERB, TERMS_VERB, Terms, require_root
from omprotocol.certificates import Identity, server_context
from omprotocol.cluster_key import fingerprint
from omprotocol.errors import EXIT_REFUSED, EXIT_USAGE, MosixError
from omprotocol.join_token import SECRET_BYTES, JoinToken
from omprotocol.static_map import render_map

log = logging.getLogger(__name__)

VALID_MAX_S = 86400
OPEN_MAX = 16
"""Invitations that can be used at one time; each takes one of the ports for guests."""
LINGER_S = 60.0
"""How long an invitation that is used or has expired still answers, to say so."""


class Invitation:
    """One join token. `terms` returns the `Terms` for a node at an address, or raises MosixError."""

    def __init__(self, key: bytes, valid_s: float, terms: Callable[[IPv4Address], Terms]) -> None:
        self.secret = os.urandom(SECRET_BYTES)
        self._key = key
        self._terms = terms
        self._valid_s = valid_s
        self._expires_at = _now() + valid_s
        self._used_by = ""
        self._used = asyncio.Event()

    @property
    def is_open(self) -> bool:
        """Whether it can still be used."""
        return not self._used_by and _now() < self._expires_at

    async def serve(self, listener: socket.socket) -> None:
        """Serve on `listener` until LINGER_S after the token is used or expires, then close it."""
        verbs = PeerRegistry()
        verbs.add(TERMS_VERB, self._send_terms)
        verbs.add(KEY_VERB, self._give_key)
        address, port = listener.getsockname()
        server = PeerServer(address, port, server_context(Identity.create(self.secret, INVITER)), verbs)
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(server.serve(listener), name=f"invitation on port {port}")
            try:
                await asyncio.wait_for(self._used.wait(), self._valid_s)
            except TimeoutError:
                log.info("join.invitation_expired", extra={"port": port})
            await asyncio.sleep(LINGER_S)
            serving.cancel()

    async def _send_terms(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        self._require_open()
        try:
            address = IPv4Address(str(args.get("address")))
        except AddressValueError:
            raise MosixError("bad-request", "The address of the new node is missing.", EXIT_USAGE) from None
        return msgspec.structs.asdict(self._terms(address))

    async def _give_key(self, peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        self._require_open()
        self._used_by = peer.address
        self._used.set()
        log.warning("join.key_given", extra={"address": peer.address})
        return {"key": self._key}

    def _require_open(self) -> None:
        if self._used_by:
            message = f"This token was already used, by {self._used_by}. Get another with 'mosctl invite'."
            raise MosixError("token-used", message, EXIT_REFUSED)
        if not self.is_open:
            raise MosixError("token-expired", "This token has expired. Get another with 'mosctl invite'.", EXIT_REFUSED)


class Inviting:
    """The service behind `mosctl invite` (see `omdiscd.cluster.service.Service`). `ports` is the range for guests."""

    def __init__(self, node: ThisNode, settings: DaemonSettings, ports: range) -> None:
        self._node = node
        self._settings = settings
        self._ports = ports
        self._invitations: list[Invitation] = []
        self._unserved: asyncio.Queue[tuple[Invitation, socket.socket]] = asyncio.Queue()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verb."""
        verbs.add("cluster.invite", self._invite, "owner")  # the handler requires root

    async def run(self) -> None:
        """Serve invitations until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                invitation, listener = await self._unserved.get()
                tasks.create_task(invitation.serve(listener), name="invitation")

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    async def _invite(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        require_root(caller)
        valid_s = args.get("valid_s")
        if not isinstance(valid_s, int) or not 1 <= valid_s <= VALID_MAX_S:
            raise MosixError("improper-value", "A token is valid for 1 second to 24 hours.", EXIT_USAGE)
        self._invitations = [invitation for invitation in self._invitations if invitation.is_open]
        if len(self._invitations) >= OPEN_MAX:
            message = f"{OPEN_MAX} tokens are unused: use them, let them expire, or restart omdiscd to revoke them."
            raise MosixError("busy", message, EXIT_REFUSED)
        listener = listen_on_first_free(self._node.address, reversed(self._ports))
        invitation = Invitation(self._settings.key, valid_s, self._terms)
        self._invitations.append(invitation)
        self._unserved.put_nowait((invitation, listener))
        token = JoinToken(self._node.address, listener.getsockname()[1], invitation.secret)
        log.info("join.invited", extra={"port": token.port, "valid_s": valid_s})
        return {"token": token.text(), "valid_s": valid_s}

    def _terms(self, address: IPv4Address) -> Terms:
        node, numbering = self._node, self._settings.numbering
        number = numbering.number_of(int(address))
        if address == IPv4Address(node.address):
            why = "this is the machine that made the token; run 'mosctl join' on the new one"
        elif number is None and numbering.table is not None:
            why = "it is not in the cluster's static map; add it with setpe on every node"
        elif number is None:
            why = "its last two bytes give node number 0; use another address"
        elif node.is_up(number) and (holder := dict(node.nodes())[number]) != str(address):
            why = f"its node number, {number}, is in use by {holder}; use another address, or a static map (setpe)"
        else:
            table = numbering.table
            network, members = msgspec.to_builtins(node.config.network), [one.node_id for one in node.known]
            return Terms(
                node.number, network, render_map(table) if table else "", fingerprint(self._settings.key), members
            )
        raise MosixError("cannot-join", f"{address} cannot join: {why}. The token is still valid.", EXIT_REFUSED)


def _now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)  # a token also expires while the machine is suspended
