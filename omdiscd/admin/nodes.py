"""Load, speed and memory of nodes: read locally for this node, queried over the network for the others.

Answers are cached briefly, so that many readers of the hpc tree cause a single query. Every field of a peer's answer is
validated.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any, Protocol

from omdiscd.admin.interfaces import ClusterView, LendingState, LoadSource
from omdiscd.core.admin import AdminSettings, shown_speed
from omdiscd.core.admin_load import shown_load
from omdiscd.core.admin_status import BLOCK, CONFIGURED, UP, own_status
from omprotocol.errors import EXIT_TIMEOUT, EXIT_USAGE, MosixError, unknown_node
from omprotocol.machine_memory import memory_bytes
from omprotocol.processor_count import cpu_count
from omprotocol.static_map import MAX_NODE
from omprotocol.timeouts import scaled

FACTS_VERB = "node.facts"
ANSWER_S = scaled(2.0)
"""How long another node may take to answer before it counts as silent."""
REMEMBER_S = 0.4
"""How long an answer is cached; shorter than a monitor's refresh period."""
REMEMBER_SILENCE_S = 2.0
HEARD_S = 3.0
"""How long gossiped facts stay valid: three pulses."""
ASKED_AT_ONCE = 16
MAX_REMEMBERED = 4096
_MAX_FACT = 2**63 - 1


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """A node's facts. Memory is in bytes. Between nodes, load is not scaled: 100 is one process on a standard CPU."""

    load: int
    speed: int
    cpus: int
    util: int
    mem: int
    rmem: int
    tmem: int
    status: int


class HeardFacts(Protocol):
    """A node's gossiped facts. `born` is when they were measured, in this node's monotonic seconds."""

    @property
    def facts(self) -> NodeFacts: ...
    @property
    def born(self) -> float: ...


FACT_NAMES = tuple(field.name for field in fields(NodeFacts))


def not_configured(node: int) -> MosixError:
    """The error for a node that is not in the map."""
    return unknown_node(node)


def no_response(node: int) -> MosixError:
    """The error for a configured node that gives no answer."""
    return MosixError(
        "no-response", f"Error: no response from node #{node}; 'mosctl doctor {node}' says why", EXIT_TIMEOUT
    )


def facts_from_plain(plain: Mapping[str, Any], node: int) -> NodeFacts:
    """Validate a peer's answer. Raises MosixError `no-response` if it is malformed."""
    values: dict[str, int] = {}
    for name in FACT_NAMES:
        value = plain.get(name)
        if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= _MAX_FACT:
            raise no_response(node)
        values[name] = value
    if not 1 <= values["cpus"] <= 65535 or not 1 <= values["speed"] <= 65535:
        raise no_response(node)
    return NodeFacts(**values)


class NodeQueries:
    """Looks up `NodeFacts` by node number. One per daemon."""

    def __init__(
        self,
        cluster: ClusterView,
        load: LoadSource,
        settings: Callable[[], AdminSettings],
        measured_speed: int,
        answer_s: float = ANSWER_S,
    ) -> None:
        self._cluster = cluster
        self._load = load
        self._settings = settings
        self.measured_speed = measured_speed
        self._answer_s = answer_s
        self._cache: dict[int, tuple[float, NodeFacts | None]] = {}
        self._query_locks: dict[int, asyncio.Lock] = {}
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)
        self._heard: Callable[[int], HeardFacts | None] = lambda _node: None
        self._changed_at: dict[int, float] = {}
        self.lending: LendingState | None = None
        self.processors: Callable[[], float] = cpu_count
        """The daemon replaces this by the balancer's figure, which follows a CPU quota."""

    def use_load(self, load: LoadSource) -> None:
        """Replace the source of this node's load."""
        self._load = load

    def hear_from(self, heard: Callable[[int], HeardFacts | None]) -> None:
        """Set the function that returns a node's latest gossiped facts."""
        self._heard = heard

    def own(self) -> NodeFacts:
        """Facts of this node now."""
        settings = self._settings()
        mem, rmem, tmem = memory_bytes()
        in_use = BLOCK if self.lending is not None and self.lending.is_owner_active else 0  # as in its gossip
        return NodeFacts(
            load=self._load.local,
            speed=shown_speed(settings, self.measured_speed),
            cpus=max(1, round(self.processors())),
            util=self._load.utilizability,
            mem=mem,
            rmem=rmem,
            tmem=tmem,
            status=own_status(settings) | in_use if self._cluster.own_node else 0,
        )

    def own_plain(self) -> dict[str, Any]:
        """This node's facts as a dict, for a peer.  As in the gossip, only the processors for guests count."""
        facts = self.own()
        limit = self.lending.allowance.cpus if self.lending is not None else facts.cpus
        return asdict(facts) | {"cpus": int(min(facts.cpus, limit))}

    async def facts(self, node: int) -> NodeFacts:
        """Query a node's facts. Raises MosixError for an invalid number, an unknown node or no response."""
        if not 0 <= node <= MAX_NODE:
            raise MosixError("improper-value", "Error: Improper node number", EXIT_USAGE)
        if node in (0, self._cluster.own_node):
            return self.own()
        if self._cluster.address_of(node) is None:
            raise not_configured(node)
        async with self._query_locks.setdefault(node, asyncio.Lock()):
            return await self._cached_or_queried(node)

    async def table(self, may_be_heard: bool = False) -> list[dict[str, Any]]:
        """One row per configured node: number, address, whether it is up, and its facts (load in yardstick units).

        With `may_be_heard`, fresh gossip is used instead of querying the node.
        """
        yardstick = self._settings().sspeed
        known = await self.known_facts(may_be_heard)
        rows: list[dict[str, Any]] = []
        for node, address in self._cluster.nodes():
            facts = known.get(node)
            row: dict[str, Any] = {"node": node, "address": address, "up": False, "status": CONFIGURED}
            if facts is not None:
                row |= asdict(facts) | {"up": True, "load": shown_load(facts.load, yardstick)}
            rows.append(row)
        return rows

    async def known_facts(self, may_be_heard: bool = False) -> dict[int, NodeFacts]:
        """The facts of every node that is up, by number. A node that does not answer is left out.

        With `may_be_heard`, a node is not asked if its gossiped facts are at most HEARD_S old.
        """
        own = self._cluster.own_node
        up = [node for node, _ in self._cluster.nodes() if node == own or self._cluster.is_up(node)]

        async def ask(node: int) -> NodeFacts | None:
            try:
                return (self._fresh(node) if may_be_heard else None) or await self.facts(node)
            except MosixError:
                return None

        answers = await asyncio.gather(*map(ask, up))
        return {node: facts for node, facts in zip(up, answers, strict=True) if facts is not None}

    async def shown(self, node: int) -> dict[str, int]:
        """A node's facts, with its load scaled for display."""
        facts = await self.facts(node)
        return asdict(facts) | {"load": shown_load(facts.load, self._settings().sspeed)}

    async def is_up(self, node: int) -> bool:
        """Whether the node answers. Raises MosixError for a number that is improper or not configured."""
        try:
            return bool((await self.facts(node)).status & UP)
        except MosixError as error:
            if error.code == "no-response":
                return False
            raise

    def forget(self, node: int) -> None:
        """Invalidate the cached and gossiped facts of a node after a change there."""
        self._cache.pop(node, None)
        self._changed_at[node] = time.monotonic()

    def _fresh(self, node: int) -> NodeFacts | None:
        heard = self._heard(node)
        if heard is None or heard.born <= self._changed_at.get(node, 0.0) or time.monotonic() - heard.born > HEARD_S:
            return None
        return heard.facts

    async def _cached_or_queried(self, node: int) -> NodeFacts:
        known = self._cache.get(node)
        if known is not None:
            until, facts = known
            if time.monotonic() < until:
                if facts is None:
                    raise no_response(node)
                return facts
        if len(self._cache) >= MAX_REMEMBERED:
            self._cache.clear()
            self._query_locks = {number: lock for number, lock in self._query_locks.items() if lock.locked()}
        try:
            async with self._slots:
                plain = await self._cluster.call(node, FACTS_VERB, {}, self._answer_s)
            facts = facts_from_plain(plain, node)
        except MosixError:
            self._cache[node] = (time.monotonic() + REMEMBER_SILENCE_S, None)
            raise no_response(node) from None
        self._cache[node] = (time.monotonic() + REMEMBER_S, facts)
        return facts
