"""Gives the cluster key to known nodes that still use an earlier one.

This node never accepts a connection under a retired key.  It only calls a machine that it hears using one.
"""

import asyncio
import logging
from typing import Final

import msgspec

from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Registry
from omdiscd.io.node_key import NodeKey
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.joining.key_grant import KeyGrant, seal_grant
from omdiscd.joining.protocol import GRANT_VERB, NODE_ID_VERB, SealedGrant
from omdiscd.wire.seal import Opened, Opener
from omprotocol import peer
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)
_CALLS_MAX: Final = 256
_RETRY_S, _STRANGER_RETRY_S = 3.0, 60.0


class Granting:
    """A service.  `key` is the present cluster key."""

    def __init__(self, node: ThisNode, key: bytes, own: NodeKey | None) -> None:
        self._node, self._key, self._own = node, key, own
        self._openers = {old: Opener(old, node.config.network.label) for old in node.known.retired_keys}
        self._identities: dict[bytes, Identity] = {}
        self._called: set[str] = set()
        self._tasks: asyncio.TaskGroup | None = None

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Do nothing: this service has no verbs."""

    async def run(self) -> None:
        """Make the calls, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            try:
                await asyncio.Event().wait()
            finally:
                self._tasks = None

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    def hear(self, datagram: bytes, address: str, now: float) -> bool:
        """Look at a datagram of another cluster.  Returns whether it is under a retired key."""
        for old_key, opener in self._openers.items():
            if isinstance(opened := opener.open(datagram, now), Opened):
                if self._tasks is not None and address not in self._called and len(self._called) < _CALLS_MAX:
                    self._called.add(address)
                    self._tasks.create_task(self._call(old_key, opened.header.node, address), name="key grant")
                return True
        return False

    async def _call(self, old_key: bytes, node: int, address: str) -> None:
        is_known = True
        try:
            is_known = await self._grant(old_key, node, address)
        except (MosixError, ValueError) as error:  # mostly, another member has been faster
            log.info("cluster.key_not_granted", extra={"node": node, "address": address, "why": str(error)})
        await asyncio.sleep(_RETRY_S if is_known else _STRANGER_RETRY_S)
        self._called.remove(address)

    async def _grant(self, old_key: bytes, node: int, address: str) -> bool:
        """False if that machine may not have the key."""
        if old_key not in self._identities:
            self._identities[old_key] = Identity.create(old_key, self._node.number)
        where = address, self._node.config.network.peer_port, self._identities[old_key], node
        node_id = str((await peer.call(*where, NODE_ID_VERB)).get("node_id"))
        if self._own is None or not self._node.known.has(node_id):
            return False
        grant = KeyGrant(self._key, frozenset(one.node_id for one in self._node.known if one.node_id))
        sealed = SealedGrant(self._own.node_id, seal_grant(grant, self._own, node_id, old_key))
        await peer.call(*where, GRANT_VERB, msgspec.structs.asdict(sealed))
        log.warning("cluster.key_granted", extra={"node": node, "address": address})
        return True
