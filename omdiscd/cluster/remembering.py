"""Keeps the known nodes up to date: follows machines to new addresses, and stores them for the next start.

A machine counts as renumbered when its ID is up under a new number, and no longer under the old one. Shims and their
records keep the old number, and the daemon translates it. If a third machine takes that number, lists show the third
one, but no job is affected. If a node meets its own ID, as after a disk was cloned, the one with the higher number
makes a new key.
"""

import asyncio
import copy
import logging
import time
from collections.abc import Callable
from ipaddress import IPv4Address

import msgspec

from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.known_nodes_file import save_known_nodes
from omdiscd.control.registry import Registry
from omdiscd.core.discovery import Discovery
from omdiscd.core.known_nodes import KnownNode, KnownNodes
from omdiscd.core.member import MemberState
from omdiscd.io import node_key
from omdiscd.io.peer_server import PeerRegistry
from omprotocol.errors import MosixError
from omprotocol.whereabouts import Whereabouts, publish

log = logging.getLogger(__name__)
_SAVE_EVERY_S = 1.0


class Remembering:
    """A service.  `key` is the cluster key; `restart` restarts the daemon."""

    def __init__(self, node: ThisNode, discovery: Discovery, key: bytes, restart: Callable[[], None]) -> None:
        self._node, self._discovery, self._key, self._restart = node, discovery, key, restart
        self._has_news = asyncio.Event()
        self._saving = asyncio.Lock()
        self._has_new_key = False
        self._set_contacts()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Do nothing: this service has no verbs."""

    async def run(self) -> None:
        """Store each change, until cancelled."""
        node = self._node
        self._note(KnownNode(node.number, node.address, node.config.network.gossip_port, node.name, node.node_id))
        while await self._has_news.wait():
            self._has_news.clear()
            self._set_contacts()
            try:
                async with self._saving:
                    if not self._has_new_key:
                        await self._save(self._key, node.known)
            except OSError as error:
                log.warning("membership.known_nodes_not_stored", extra={"error": error.strerror})
            await asyncio.sleep(_SAVE_EVERY_S)

    async def store_for(self, key: bytes, known: KnownNodes) -> None:
        """Store what the next daemon is to know under a new cluster key, and nothing after it.  Raises MosixError."""
        async with self._saving:
            try:
                await self._save(key, known)
            except OSError as error:
                text = f"The known nodes cannot be stored in {self._node.paths.state_dir}: {error.strerror}"
                raise MosixError("not-stored", f"{text}. Nothing changed.") from None
            self._has_new_key = True

    async def _save(self, key: bytes, known: KnownNodes) -> None:
        await asyncio.to_thread(save_known_nodes, self._node.paths.state_dir, key, copy.copy(known))

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """A machine counts as moved only when it is no longer up under its old number: there may be two of them."""
        roster = self._discovery.roster
        if member.node_id and member.node_id == self._node.node_id:
            self._meet_clone(member)
            return
        node_id = bytes.fromhex(member.node_id)
        alike = [one for one in roster if (one.node_id == node_id if node_id else one.node == member.node)]
        if len(up := [one for one in alike if one.is_present]) != 1:
            return
        (one,) = up
        self._note(KnownNode(one.node, str(IPv4Address(one.address)), one.gossip_port, one.name, member.node_id))
        for old in alike:
            if old.state in (MemberState.DEAD, MemberState.LEFT):
                log.info("membership.renumbered", extra={"before": old.node, "node": one.node})
                roster.drop(old.node)

    def _note(self, heard: KnownNode) -> None:
        if self._node.known.note(msgspec.structs.replace(heard, since=time.time())):
            self._has_news.set()
        if heard.node_id:
            try:
                publish(self._node.paths.run_dir, heard.node_id, Whereabouts(heard.node, heard.address))
            except OSError as error:
                log.warning("membership.address_not_published", extra={"node": heard.node, "error": error.strerror})

    def _meet_clone(self, member: MemberView) -> None:
        """The disk of one of us is a copy of the other's.  The one with the higher number makes a new node key."""
        if member.is_up and member.node < self._node.number:
            log.warning("node.key_shared", extra={"node": member.node, "advice": "this node makes a new one"})
            (self._node.paths.state_dir / node_key.FILE_NAME).unlink(missing_ok=True)
            self._restart()

    def _set_contacts(self) -> None:
        others = (one for one in self._node.known if one.node != self._node.number)
        self._discovery.speech.contacts = {one.node: (int(IPv4Address(one.address)), one.gossip_port) for one in others}
