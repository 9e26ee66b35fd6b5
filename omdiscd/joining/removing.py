"""Shuts machines out by changing the cluster key: on request (`cluster.remove`), or when a member grants a new one.

Either way this node stores the key and restarts its daemon, which then cuts off the jobs that involve those machines.
"""

import logging
import os
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any

import msgspec

from migrated.daemon.shut_out import cut_off
from migrated.wire.requests import ShutOutRequest
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.known_nodes import KnownNode, KnownNodes
from omdiscd.io.node_key import NodeKey
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.key_grant import open_grant
from omdiscd.joining.known_machines import known_machines
from omdiscd.joining.protocol import GRANT_VERB, NODE_ID_VERB, SealedGrant, require_root
from omdiscd.joining.removed_jobs import cut_off_processes
from omdiscd.wire.seal import key_id
from omprotocol import cluster_key
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_REFUSED, EXIT_USAGE, MosixError

log = logging.getLogger(__name__)
StoreForKey = Callable[[bytes, KnownNodes], Awaitable[None]]


class Removing:
    """A service.  `store` is `Remembering.store_for`; `restart` restarts the daemon."""

    def __init__(
        self,
        node: ThisNode,
        settings: DaemonSettings,
        own: NodeKey | None,
        store: StoreForKey,
        restart: Callable[[], None],
    ) -> None:
        self._node, self._settings, self._own, self._store, self._restart = node, settings, own, store, restart
        self._is_changing = False
        self._verbs = Registry()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        self._verbs = verbs
        verbs.add("cluster.remove", self._remove, "owner")  # the handler requires root
        peer_verbs.add(NODE_ID_VERB, self._tell_id)
        peer_verbs.add(GRANT_VERB, self._take_grant)

    async def run(self) -> None:
        """Cut off the machines that are shut out."""
        known = self._node.known
        if known.shut_out:
            numbers = {number for one in known.shut_out for number in (one.node, *one.former)}
            node_ids = frozenset(one.node_id for one in known.shut_out if one.node_id)
            request = ShutOutRequest(node_ids, frozenset(numbers - {one.node for one in known}))
            await cut_off(self._node.paths.run_dir, request)

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    async def _remove(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        require_root(caller, "remove nodes")
        names = args.get("nodes")
        if not isinstance(names, list) or not names:
            raise MosixError("bad-request", "Name the nodes to remove.", EXIT_USAGE)
        if self._own is None:
            raise _refused("this node has no node key; see its log")
        removed = {self._find(str(name)) for name in names}
        others = [one for one in self._node.known if one not in removed and one.node_id != self._node.node_id]
        if old := [str(one.node) for one in others if not one.node_id]:
            raise _refused(f"node {', '.join(old)} cannot take a new key; upgrade openMosix there, or remove it too")
        remaining = {self._node.number, *(one.node for one in others)}
        ask = partial(self._verbs.handle, caller, "node.ask")
        affected = await cut_off_processes(ask, remaining, {one.node for one in removed} - remaining)
        await caller.progress(dict(affected))
        key = self._new_key()
        await self._change_key(key, {self._node.node_id, *(one.node_id for one in others)})
        return {
            "removed": known_machines(removed, self._node),
            "remaining": known_machines(others, self._node),
            "boot_id": self._node.boot_id,
            "key_fingerprint": cluster_key.fingerprint(key),
            **affected,
        }

    def _find(self, name: str) -> KnownNode:
        found = self._node.known.called(name)
        if not found:
            raise MosixError("no-such-node", f"No machine is known as {name[:64]}: see showmap.", EXIT_NOT_FOUND)
        if len(found) > 1:
            listed = ", ".join(f"{one.node_id[:16] or one.node} ({one.name}, {one.address})" for one in found)
            raise MosixError(
                "ambiguous-node", f"{name} stands for several machines; name one of: {listed}.", EXIT_USAGE
            )
        if found[0].node_id == self._node.node_id:
            raise _refused("that is this node; run the command on one that stays")
        return found[0]

    def _new_key(self) -> bytes:
        """One whose datagrams differ from those of the earlier keys in their header."""
        label = self._settings.config.network.label
        taken = {key_id(key, label) for key in (self._settings.key, *self._node.known.retired_keys)}
        while key_id(key := os.urandom(cluster_key.KEY_BYTES), label) in taken:
            continue
        return key

    async def _tell_id(self, _peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"node_id": self._node.node_id}

    async def _take_grant(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        try:
            sealed = msgspec.convert(args, SealedGrant)
            if self._own is None or not self._node.known.has(sealed.sender):
                raise ValueError("its sender is not known here")
            grant = open_grant(sealed.grant, self._own, sealed.sender, self._settings.key)
        except (ValueError, msgspec.ValidationError) as error:
            raise MosixError("bad-grant", f"The new cluster key is refused: {error}.", EXIT_REFUSED) from None
        await self._change_key(grant.key, {self._node.node_id, *grant.members}, peer.node)
        return {}

    async def _change_key(self, key: bytes, members: Collection[str], by: int = 0) -> None:
        if self._is_changing:
            raise MosixError("busy", "The cluster key is being changed already.", EXIT_REFUSED)
        self._is_changing = True
        try:
            known = self._node.known.after_key_change(self._settings.key, members)
            with FileChanges() as changes:
                changes.write(self._node.paths.cluster_key, cluster_key.encoded(key), cluster_key.KEY_MODE)
                await self._store(key, known)
        except BaseException:
            self._is_changing = False
            raise
        shut_out = ",".join(str(one.node) for one in self._node.known if one.node_id not in members)
        facts = {"by": by or self._node.number, "shut_out": shut_out, "key_fingerprint": cluster_key.fingerprint(key)}
        log.warning("cluster.key_changed", extra=facts)
        self._restart()


def _refused(why: str) -> MosixError:
    return MosixError("cannot-remove", f"No node was removed: {why}.", EXIT_REFUSED)
