"""Finds nodes by address or host name, and reports their guest counts, problems and recent activity.

Implements `node.find`, `node.details` and `node.problems`. Host names are those that the nodes announce, so the daemon
never waits for DNS.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, Protocol

import msgspec

from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.nodes import ANSWER_S, ASKED_AT_ONCE
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.recent_events import newest_events
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.services.closed_ports import ClosedPorts
from omdiscd.services.refused_users import RefusedUsers
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_USAGE, MosixError
from omprotocol.node_activity import NodeActivity, NodeEvent
from omprotocol.node_names import announced_name
from omprotocol.version import VERSION

DETAILS_VERB = "node.details"
CACHE_S = 3.0
"""How long another node's details are cached, so that open views put little load on it."""
ASKED_PER_S = 20
"""In a large cluster details are cached for longer, so that this node asks no more often than this."""
_Count = Annotated[int, msgspec.Meta(ge=0)]


class Details(msgspec.Struct, frozen=True):
    """How many guests a node hosts and how many processes it has away. A process tree counts once; None is unknown."""

    guests: _Count | None = None
    away: _Count | None = None
    activity: NodeActivity | None = None
    events: list[NodeEvent] = []


class ActivitySource(Protocol):
    """What this node has been doing."""

    async def activity(self) -> NodeActivity:
        """Its present state and recent load."""

    def events(self) -> list[NodeEvent]:
        """Its latest moves, failed moves, starts and losses."""


class _Answer(NamedTuple):
    at: float
    details: Details


class NodeDirectory:
    """The directory service (see `omdiscd.cluster.service.Service`). `obstacle_to`: see `Migration.obstacle_to_any`."""

    def __init__(
        self,
        node: ThisNode,
        migration: MigrationControl,
        obstacle_to: Callable[[int], str],
        source: ActivitySource | None = None,
        refused: RefusedUsers | None = None,
        closed: ClosedPorts | None = None,
    ) -> None:
        self._closed = closed
        self._refused = refused
        self._source = source
        self._obstacle_to = obstacle_to
        self._node = node
        self._migration = migration
        self._cache: dict[int, _Answer] = {}
        self._refreshing = asyncio.Lock()
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)
        self.why_jobs_stay: Callable[[int], str] = lambda _pid: ""
        """See `Balancing.why_jobs_stay`."""
        self.reload_error = ""
        """Why the daemon's last reload has failed, or empty."""

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("node.find", self._find, "anyone")
        verbs.add(DETAILS_VERB, self._details, "anyone")
        verbs.add("node.problems", self._problems, "anyone")
        peer_verbs.add(DETAILS_VERB, self._asked)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Drop the node's cached details."""
        self._cache.pop(member.node, None)

    def find(self, text: str) -> int:
        """The node with this address or announced name. Raises MosixError `no-such-node` or `ambiguous-node`."""
        node = self._node
        known = [(m.node, m.name, m.addresses, m.is_up) for m in node.members() if m.state != "joining"]
        if node.own_node:
            known.append((node.number, node.name, node.addresses, True))
        name = None if "." in text else announced_name(text)
        found = {number: is_up for number, called, addresses, is_up in known if text in addresses or called == name}
        # A machine that has changed its address is remembered as down under its old number.
        numbers = sorted(number for number, is_up in found.items() if is_up) or sorted(found)
        if not numbers:
            raise MosixError("no-such-node", f"No node is called {text[:64]}: see showmap.", EXIT_NOT_FOUND)
        if len(numbers) > 1:
            message = f"Nodes {', '.join(map(str, numbers[:8]))} are all called {text}: use a number or an address."
            raise MosixError("ambiguous-node", message, EXIT_USAGE)
        return numbers[0]

    async def _own(self) -> Details:
        guests = [guest for guest in self._migration.guests() if guest.home != self._node.number]
        counts = len(guests), len(self._migration.away())
        if self._source is None:
            return Details(*counts)
        return Details(*counts, await self._source.activity(), self._source.events())

    def _problems_of(self, node: int) -> list[str]:
        """Why that node can take no guests at all, or none of this node; empty when it can."""
        profile, own = self._node.profile_of(node), self._node.profile_of(self._node.number)
        if profile is not None and profile.problem:
            return [profile.problem]
        is_comparable = node != self._node.number and own is not None and not own.problem
        return [why] if is_comparable and (why := self._obstacle_to(node)) else []

    async def _refusals(self, uid: int | None = None) -> dict[int, list[str]]:
        return await self._refused.reasons(uid) if self._refused is not None else {}

    async def _closed_ports(self) -> dict[int, list[str]]:
        return await self._closed.reasons() if self._closed is not None else {}

    async def _problems(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """{"node": own number, "problems": {number: [why, ...]}} for the nodes that are up and have any."""
        is_for_caller = args.get("for_caller") is True
        refusals: dict[int, list[str]] = {}
        if is_for_caller:
            refused, closed = await asyncio.gather(self._refusals(caller.uid), self._closed_ports())
            refusals = refused | closed
        up = (node for node, _ in self._node.nodes() if self._node.is_up(node))
        found = {str(node): self._problems_of(node) or refusals.get(node) for node in {self._node.number, *up}}
        problems = {node: why for node, why in found.items() if why}
        answer = {"node": self._node.number, "problems": problems, "reload_error": self.reload_error}
        return answer | {"caller_stays": self.why_jobs_stay(caller.pid)} if is_for_caller else answer

    async def _find(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return {"node": self.find(str(args.get("name")))}

    async def _asked(self, _peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        plain: dict[str, Any] = msgspec.to_builtins(await self._own())
        return plain

    async def _details(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        """A row for each node, this one included, by number; and the newest events of all nodes."""
        members = [member for member in self._node.members() if member.state != "joining"]
        cache_s = max(CACHE_S, len(members) / ASKED_PER_S)
        async with self._refreshing:
            details = asyncio.gather(*(self._of(member, cache_s) for member in members))
            answers, refusals = await asyncio.gather(details, self._refusals())
        rows = [(member.node, member.name, one) for member, one in zip(members, answers, strict=True)]
        if self._node.own_node:
            own = await self._own()
            rows.append((self._node.number, self._node.name, _Answer(time.monotonic(), own)))
        rows.sort(key=lambda row: row[0])
        now = time.monotonic()
        events = newest_events((one.details.events, now - one.at) for _node, _name, one in rows)
        return {
            "nodes": [self._row(node, name, one.details, refusals.get(node, [])) for node, name, one in rows],
            "events": msgspec.to_builtins(events),
        }

    def _row(self, node: int, name: str, details: Details, refusals: list[str]) -> dict[str, Any]:
        member = self._node.member(node)
        return {
            "node": node,
            "name": name,
            "version": VERSION if node == self._node.number else member.version if member else "",
            "problems": self._problems_of(node),
            "refused_users": refusals,
            "guests": details.guests,
            "away": details.away,
            "activity": msgspec.to_builtins(details.activity),
        }

    async def _of(self, member: MemberView, cache_s: float) -> _Answer:
        if not member.is_up:
            return _Answer(time.monotonic(), Details())
        known = self._cache.get(member.node)
        if known is None or time.monotonic() >= known.at + cache_s:
            try:
                async with self._slots:
                    answer = await self._node.call_peer(member.node, DETAILS_VERB, {}, ANSWER_S)
                details = msgspec.convert(answer, Details)
            except MosixError, msgspec.ValidationError:  # it is silent, or its release does not know the verb
                details = Details()
            known = self._cache[member.node] = _Answer(time.monotonic(), details)
        return known
