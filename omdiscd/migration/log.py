"""A numbered log of this node's recent migrations, and the verb `moves`, which collects the logs of all nodes.

A node is queried only when the migration count in its gossip shows new entries, so an idle cluster causes no traffic.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from balancer.vector import COUNTS
from omdiscd.admin import process_facts
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.timeouts import scaled

KEPT = 1000
TOLD_AT_ONCE = 500
ANSWER_S = scaled(5.0)
PEER_VERB = "moves"
Counted = Callable[[int], int | None]


class LoggedMove(msgspec.Struct, frozen=True):
    """One migration. `serial` counts from the start of the daemon; `frozen_ms` is how long the process was frozen."""

    serial: int
    age_s: float
    pid: int
    from_node: int
    to_node: int
    command: str
    frozen_ms: float


class Cursor(msgspec.Struct, frozen=True):
    """A reader's position in a node's log. `life` is the boot id of that node's daemon."""

    life: str = ""
    serial: int = 0


class MoveLog:
    """The service behind `moves`. `counted` returns a node's gossiped migration count, or None if unknown."""

    def __init__(self, node: ThisNode, counted: Counted) -> None:
        self._node = node
        self._counted = counted
        self._log: deque[tuple[float, LoggedMove]] = deque(maxlen=KEPT)
        self.count = 0

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("moves", self._moves, "anyone")
        peer_verbs.add(PEER_VERB, self._asked)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    def note(self, pid: int, report: Mapping[str, Any]) -> None:
        """Log a successful migration; `report` comes from the home shim."""
        self.count += 1
        try:
            command = process_facts.read_stat(pid).command
        except MosixError:
            command = ""  # it has ended meanwhile
        origin, target = int(report.get("origin", 0)), int(report.get("target", 0))
        frozen_ms = float(report.get("frozen_ms", 0.0))
        moved = LoggedMove(self.count, 0.0, pid, origin, target, command, frozen_ms)
        self._log.append((time.monotonic(), moved))

    def since(self, cursor: Cursor) -> dict[str, Any]:
        """The moves after `cursor`, oldest first, and the cursor for the next call."""
        now, after = time.monotonic(), cursor.serial if cursor.life == self._node.boot_id else 0
        entries = [msgspec.structs.replace(moved, age_s=now - at) for at, moved in self._log if moved.serial > after]
        entries = entries[:TOLD_AT_ONCE]
        last = entries[-1].serial if entries else self.count
        return {"moves": msgspec.to_builtins(entries), "life": self._node.boot_id, "serial": last}

    async def _asked(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        return self.since(_convert(args, Cursor))

    async def _moves(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """New moves by node: {"nodes": {number: {"moves", "life", "serial"}}}. `seen` holds the caller's cursors."""
        seen = _convert(args.get("seen", {}), dict[str, Cursor])
        found: dict[str, Any] = {}
        if self._node.own_node:
            found[str(self._node.own_node)] = self.since(seen.get(str(self._node.own_node), Cursor()))

        async def ask(member: MemberView, cursor: Cursor) -> None:
            try:
                args = msgspec.to_builtins(cursor)
                found[str(member.node)] = await self._node.call_peer(member.node, PEER_VERB, args, ANSWER_S)
            except MosixError:
                return  # it is asked again the next time

        async with asyncio.TaskGroup() as tasks:
            for member in self._node.members():
                cursor = seen.get(str(member.node), Cursor())
                if member.is_up and not self._is_known(member, cursor):
                    tasks.create_task(ask(member, cursor))
        return {"nodes": found}

    def _is_known(self, member: MemberView, cursor: Cursor) -> bool:
        counted = self._counted(member.node)
        return cursor.life == member.boot_id and counted is not None and counted == cursor.serial % COUNTS


def _convert(raw: Any, form: Any) -> Any:
    try:
        return msgspec.convert(raw, form)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"Bad position in the log of moves: {error}.", EXIT_USAGE) from None
