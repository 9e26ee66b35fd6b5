"""The last step of a join: the verb `cluster.accounts` finds the accounts that share a uid with one of this node's.

At root's request it adds their names to `accept_other_accounts`, here and on their nodes, whose daemons then restart.
A node that sets that key to `false`, or lets no other node steer it, is left as it is.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final

import msgspec

from migrated.core.accepted_accounts import NAMES_MAX, AcceptedAccounts, accepts
from omdiscd.admin.nodes import ASKED_AT_ONCE
from omdiscd.cluster.node import ThisNode
from omdiscd.configuration.config import section
from omdiscd.configuration.sections import MigrationForm
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.user_names import ordinary_users
from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.protocol import require_root
from omdiscd.joining.toml_editing import section_keys, with_keys
from omprotocol.errors import EXIT_REFUSED, EXIT_USAGE, MosixError
from omprotocol.text_files import read_for_editing

log = logging.getLogger(__name__)
LIST_VERB, ACCEPT_VERB = "accounts", "accept-accounts"
_SECTION, _KEY = "migration", "accept_other_accounts"
_NODES_MAX: Final = 1 << 16
_RESTART_AFTER_S: Final = 0.2
"""The answer must be on its way first."""
_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]


class _NodeAccounts(msgspec.Struct):
    """A node's ordinary accounts, its setting, why another node cannot change that, and the members that it sees."""

    users: Annotated[dict[str, _Name], msgspec.Meta(max_length=NAMES_MAX)]
    accepted: AcceptedAccounts
    obstacle: str
    nodes: Annotated[list[int], msgspec.Meta(max_length=_NODES_MAX)]


class SharedUid(msgspec.Struct):
    """`uid` is `name` on one node, and `other` on `node`."""

    uid: int
    name: _Name
    node: int
    other: _Name


_SharedUids = Annotated[list[SharedUid], msgspec.Meta(max_length=_NODES_MAX)]


class SharedUids:
    """`reread` raises MosixError if the settings on disk are not valid, and blocks.  `restart` restarts the daemon."""

    def __init__(self, node: ThisNode, reread: Callable[[], object], restart: Callable[[], None]) -> None:
        self._node, self._reread, self._restart = node, reread, restart
        form = section(node.config.migration, MigrationForm, node.paths.config_file, _SECTION)
        self._accepted = form.accept_other_accounts
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)
        self._editing = asyncio.Lock()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("cluster.accounts", self._settle, "owner")  # the handler requires root
        peer_verbs.add(LIST_VERB, self._list)
        peer_verbs.add(ACCEPT_VERB, self._accept)

    async def _settle(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        require_root(caller, "let accounts share a uid")
        wanted, own = _shared_uids_in(args), await asyncio.to_thread(_names_by_uid)
        nodes = [member.node for member in self._node.members() if member.is_up]
        answers = dict(zip(nodes, await asyncio.gather(*map(self._accounts_of, nodes)), strict=True))
        known = {node: answer for node, answer in answers.items() if answer is not None}
        rows, agreed = [], []
        for node, theirs in sorted(known.items()):
            for uid, name in own.items():
                if (other := theirs.users.get(str(uid), name)) != name:
                    one, obstacle = SharedUid(uid, name, node, other), self._veto() or theirs.obstacle
                    is_accepted = all(accepts(side, (name, other)) for side in (self._accepted, theirs.accepted))
                    rows.append(msgspec.structs.asdict(one) | {"is_accepted": is_accepted, "obstacle": obstacle})
                    agreed += [one] if one in wanted and not obstacle else []
        await self._accept_everywhere(agreed)
        heard_of = {*nodes, *(node for theirs in known.values() for node in theirs.nodes)}
        return {"shared": rows, "unasked": sorted(heard_of - {self._node.number, *known})}

    async def _accounts_of(self, node: int) -> _NodeAccounts | None:
        try:
            async with self._slots:
                return msgspec.convert(await self._node.call_peer(node, LIST_VERB), _NodeAccounts)
        except (MosixError, msgspec.ValidationError):  # it is silent, or its release does not know the verb
            return None

    async def _accept_everywhere(self, agreed: list[SharedUid]) -> None:
        for node in sorted({one.node for one in agreed}):
            theirs = [SharedUid(one.uid, one.other, self._node.number, one.name) for one in agreed if one.node == node]
            await self._node.call_peer(node, ACCEPT_VERB, {"accept": msgspec.to_builtins(theirs)})
        await self._store(agreed, self._node.number)

    async def _list(self, _peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        users = {str(uid): name for uid, name in (await asyncio.to_thread(_names_by_uid)).items()}
        nodes = [member.node for member in self._node.members() if member.is_up]
        return msgspec.structs.asdict(_NodeAccounts(users, self._accepted, self._obstacle(), nodes))

    async def _accept(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        if obstacle := self._obstacle():
            raise MosixError("permission", f"Permission denied: {obstacle}.", EXIT_REFUSED)
        own = await asyncio.to_thread(_names_by_uid)
        await self._store([one for one in _shared_uids_in(args) if own.get(one.uid) == one.name], peer.node)
        return {}

    def _veto(self) -> str:
        return f"node {self._node.number} sets {_KEY} = false" if self._node.config.migration.get(_KEY) is False else ""

    def _obstacle(self) -> str:
        if self._node.config.steering.from_other_nodes == "nothing":
            return f'node {self._node.number} sets from_other_nodes = "nothing"'
        return self._veto()

    async def _store(self, agreed: Iterable[SharedUid], asker: int) -> None:
        names = {name for one in agreed for name in (one.name, one.other)}
        if names and not accepts(self._accepted, names):
            async with self._editing:
                await asyncio.to_thread(self._add_to_file, names)
            log.warning("join.accounts_accepted", extra={"accounts": sorted(names), "asked_by": asker})
            asyncio.get_running_loop().call_later(_RESTART_AFTER_S, self._restart)

    def _add_to_file(self, names: set[str]) -> None:
        path = self._node.paths.config_file
        try:
            text = read_for_editing(path)
            if not isinstance(present := section_keys(text, _SECTION).get(_KEY, []), list):
                raise ValueError(f"{_KEY} is not a list")
            changed = with_keys(text, _SECTION, {_KEY: sorted(names.union(map(str, present)))})
        except (OSError, ValueError) as error:
            message = f"{path} on node {self._node.number} cannot be edited ({error}). Add {sorted(names)} to {_KEY}."
            raise MosixError("not-stored", message, EXIT_REFUSED) from None
        with FileChanges() as changes:
            changes.write(path, changed.encode("utf-8", "surrogateescape"), 0o644)
            self._reread()


def _names_by_uid() -> dict[int, str]:
    """As getpwuid(3), the first name of each uid.  Blocks on the name service."""
    return dict(sorted(dict(reversed(ordinary_users())).items())[:NAMES_MAX])


def _shared_uids_in(args: dict[str, Any]) -> list[SharedUid]:
    try:
        shared: list[SharedUid] = msgspec.convert(args.get("accept", []), _SharedUids)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The list of accounts is not valid: {error}.", EXIT_USAGE) from None
    return shared
