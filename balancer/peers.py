"""This node's picture of its peers: gossiped entries, corrected by later lease answers and moves, plus distrust.

It also holds what this node has measured of each: its link, and the cost of a move to it.
"""

from collections.abc import Collection

import msgspec

from balancer.facts import PeerFacts, is_idle
from balancer.gossip import Gossip
from balancer.host_costs import HostCosts
from balancer.links import LinkBook
from balancer.load import EXPORT_MARGIN
from balancer.load_fields import decode_fields
from balancer.speed import STANDARD_SPEED
from balancer.topology import ALL_FAST, Topology
from balancer.trust import TrustBook
from balancer.vector import BLOCK, DRAINING, LoadEntry

MAX_IN_VIEW = 128  # a decision looks at the freshest entries only: more would not find a better place
LEAST_USEFUL = 5  # lower bound of utilisability per CPU, in per cent, even on a thrashing node


class PeerBook:
    """Holds corrections to gossiped loads and combines both into `PeerFacts`."""

    def __init__(self) -> None:
        self.told: dict[int, tuple[float, float]] = {}  # node -> (load it reported directly or we estimated, time)
        self.floors: dict[int, float] = {}  # node -> load that our processes alone cause there
        self._told_memory: dict[int, tuple[float, float]] = {}  # node -> (free bytes, until when)
        self.living: frozenset[int] = frozenset()
        self.incompatible: dict[int, str] = {}  # node -> why it cannot take the processes of this node
        self.links = LinkBook()
        self.costs = HostCosts(self.links)

    def tell(self, node: int, load: float, now: float) -> None:
        """Record a load that is newer than the gossip. Impossible values are ignored."""
        if 0 <= load < 1e5:
            self.told[node] = (load, now)

    def tell_memory(self, node: int, free_bytes: float, until: float) -> None:
        """Record what a node has free for our processes, which includes what it has reserved for them."""
        self._told_memory[node] = free_bytes, until

    def _mem_free(self, entry: LoadEntry, now: float) -> float:
        told = self._told_memory.get(entry.node)
        return min(max(0.0, told[0]), entry.mem_total) if told is not None and now < told[1] else entry.mem_free

    def relieve(self, node: int, demand: float, gossip: Gossip, now: float) -> None:
        """Record that one of our processes has exited on `node`."""
        floor = self.floors.get(node, 0.0)
        load = self.load_of(node, gossip)
        self.floors[node] = max(0.0, floor - demand)
        self.tell(node, max(0.0, load - demand), now)

    def load_of(self, node: int, gossip: Gossip) -> float:
        """The estimated load of a node; 0 when unknown."""
        known = gossip.table.get(node)
        return self._load(node, known[0], known[1]) if known is not None else 0.0

    def has_idle_cpu(self, gossip: Gossip) -> bool:
        """Whether some live member has a processor without work."""
        known = (one for node, one in gossip.table.items() if node in self.living)
        return any(is_idle(self._load(entry.node, entry, born), entry.cpus) for entry, born in known)

    def _load(self, node: int, entry: LoadEntry, born: float) -> float:
        load = entry.load
        told = self.told.get(node)
        if told is not None:
            if told[1] > born:
                load = told[0]
            else:
                del self.told[node]
        return max(load, self.floors.get(node, 0.0)) if self.floors else load

    def facts(
        self, gossip: Gossip, trust: TrustBook, now: float, also: int = 0, homes: Collection[int] = ()
    ) -> tuple[PeerFacts, ...]:
        """Facts about the live members with the freshest entries, plus node `also`. Distrusted ones carry the reason.

        An incompatible member refuses all processes, unless it is in `homes`: some process here can run there.
        """
        living, corrected = self.living, self.told or self.floors
        peers: list[PeerFacts] = []
        known = gossip.newest(MAX_IN_VIEW)
        if also in gossip.table and all(entry.node != also for entry, _ in known):
            known.append(gossip.table[also])
        for entry, born in known:
            node = entry.node
            if node not in living:
                continue
            flags = entry.flags
            incompatible = self.incompatible.get(node, "")
            refuses = "" if node in homes else incompatible
            if flags & (BLOCK | DRAINING):
                refuses = "takes no guests (blocked, or in use by its owner)" if flags & BLOCK else "is being emptied"
            load = self._load(node, entry, born) if corrected else entry.load
            cpus = entry.cpus
            speed = entry.speed / STANDARD_SPEED
            upper = entry.upper + EXPORT_MARGIN + max(0.0, load - entry.load)
            useful = min(max(entry.utilisability, LEAST_USEFUL * cpus), 100 * cpus)
            exported = 1e4 * upper / (speed * useful)
            age_s = max(0.0, now - born)
            distrust = trust.reason(node, now)
            peers.append(
                PeerFacts(
                    node,
                    load,
                    exported,
                    speed,
                    cpus,
                    entry.mem_total,
                    self._mem_free(entry, now),
                    age_s,
                    refuses,
                    distrust,
                    incompatible,
                    (fields := gossip.fields_of(node, now)).starts_programs,
                    bool(fields.limits_cpus),
                    fields.topology or _assumed_topology(gossip, cpus, now),
                    self.links.of(node),
                    self.costs.own(node),
                )
            )
        return tuple(peers + self._mark_invalid(gossip, peers, now) if gossip.absurd else peers)

    def _mark_invalid(self, gossip: Gossip, peers: list[PeerFacts], now: float) -> list[PeerFacts]:
        """Mark peers that reported impossible values as distrusted; return new facts for those not in `peers`."""
        place = {peer.node: i for i, peer in enumerate(peers)}
        unknown: list[PeerFacts] = []
        for node, (_, reason, born) in gossip.absurd.items():
            if node in place:
                peers[place[node]] = msgspec.structs.replace(peers[place[node]], distrust=reason)
            elif node in self.living:
                age_s = max(0.0, now - born)
                unknown.append(PeerFacts(node, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, age_s, distrust=reason))
        return unknown

    def forget(self, node: int) -> None:
        """Drop what is known of a member that left or died."""
        self.links.forget(node)
        self.costs.forget(node)
        self.told.pop(node, None)
        self._told_memory.pop(node, None)
        self.floors.pop(node, None)


def _assumed_topology(gossip: Gossip, cpus: float, now: float) -> Topology:
    """For a node whose fields have not arrived: cores like ours, or its hyperthreads would attract jobs."""
    for own, _ in gossip.own_entry(now):
        if (topology := decode_fields(own.fields).topology) and topology.fast < own.cpus:
            return topology.scaled(cpus / own.cpus)
    return ALL_FAST
