"""The verb `cluster.same_people`: sets `[accounts] same_people = true` on every node that is up, at root's request.

Each daemon then restarts.  A node whose file has that key, or that lets no other node steer it, is left as it is.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec

from omdiscd.admin.nodes import ASKED_AT_ONCE
from omdiscd.cluster.node import ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.protocol import require_root
from omdiscd.joining.toml_editing import section_keys, with_keys
from omprotocol.errors import MosixError
from omprotocol.text_files import read_for_editing

log = logging.getLogger(__name__)
PEER_VERB: Final = "same-people"
_SECTION, _KEY = "accounts", "same_people"
_RESTART_AFTER_S: Final = 0.2
"""The answer must be on its way first."""


class _Declaration(msgspec.Struct):
    """Whether the setting is in force on a node, why it will not be, and the members that the node sees."""

    is_in_force: bool = False
    obstacle: str = ""
    nodes: Annotated[list[int], msgspec.Meta(max_length=1 << 16)] = []


class Declaring:
    """`reread` raises MosixError if the settings on disk are not valid, and blocks.  `restart` restarts the daemon."""

    def __init__(self, node: ThisNode, reread: Callable[[], object], restart: Callable[[], None]) -> None:
        self._node, self._reread, self._restart = node, reread, restart
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)
        self._editing = asyncio.Lock()
        self._is_stored = False

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("cluster.same_people", self._everywhere, "owner")  # the handler requires root
        peer_verbs.add(PEER_VERB, self._asked)

    async def _everywhere(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        require_root(caller, "declare accounts to be the same people")
        nodes, declares = self._nodes_up(), args.get("declare") is True
        found = dict(zip(nodes, await asyncio.gather(*(self._ask(node, declares) for node in nodes)), strict=True))
        found[self._node.number] = await self._declare(self._node.number, declares)
        heard_of = {*found, *(node for one in found.values() for node in one.nodes)}
        rows = [(node, found.get(node, _Declaration())) for node in sorted(heard_of)]
        return {"nodes": [{"node": n, "is_in_force": one.is_in_force, "obstacle": one.obstacle} for n, one in rows]}

    def _nodes_up(self) -> list[int]:
        return [member.node for member in self._node.members() if member.is_up]

    async def _ask(self, node: int, declares: bool) -> _Declaration:
        try:
            async with self._slots:
                return msgspec.convert(await self._node.call_peer(node, PEER_VERB, {"declare": declares}), _Declaration)
        except msgspec.ValidationError as error:
            return _Declaration(obstacle=f"its answer is not understood: {error}")
        except MosixError as error:  # any other may be due to its restart
            return _Declaration(obstacle="it needs an upgrade" if error.code == "unknown-verb" else "")

    async def _asked(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        return msgspec.structs.asdict(await self._declare(peer.node, args.get("declare") is True))

    async def _declare(self, asker: int, declares: bool) -> _Declaration:
        config, obstacle = self._node.config, ""
        is_in_force = config.accounts.same_people is True
        async with self._editing:
            is_due = declares and not (is_in_force or self._is_stored)
            if is_due and asker != self._node.number and config.steering.from_other_nodes == "nothing":
                obstacle = 'it sets from_other_nodes = "nothing"'
            elif is_due and not (obstacle := await asyncio.to_thread(self._store)):
                self._is_stored = True
                log.warning("join.same_people_declared", extra={"asked_by": asker})
                asyncio.get_running_loop().call_later(_RESTART_AFTER_S, self._restart)
        return _Declaration(is_in_force, obstacle, self._nodes_up())

    def _store(self) -> str:
        """Returns why the file stays as it is, or ""."""
        path = self._node.paths.config_file
        try:
            self._reread()
            text = read_for_editing(path)
            if section_keys(text, _SECTION).get(_KEY, True) is not True:
                return f"{path} there has another value"
            changed = with_keys(text, _SECTION, {_KEY: True})
            with FileChanges() as changes:
                changes.write(path, changed.encode("utf-8", "surrogateescape"), 0o644)
        except (MosixError, OSError, ValueError) as error:
            return f"{path} there cannot be edited ({error})"
        return ""
