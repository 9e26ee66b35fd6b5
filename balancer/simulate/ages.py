"""Measures the age of gossiped load entries, by running the real `Gossip` of every node on a virtual clock.

Every node sends once a period at its own phase; messages take no time and may be lost.
"""

import msgspec

from balancer.draw import Draw
from balancer.gossip import Gossip, GossipPlan
from balancer.simulate.figures import mean
from balancer.vector import LoadEntry, stamp


class Ages(msgspec.Struct, frozen=True):
    """The mean and oldest entry age in periods, averaged over observers, and the fraction of nodes they know."""

    nodes: int
    mean: float
    mean_oldest: float
    known: float


def entry_ages(
    nodes: int, plan: GossipPlan, seed: int, *, periods: int, snapshots: int = 4, loss: float = 0.0, observers: int = 64
) -> Ages:
    """Gossip for `periods` periods from a cold start, and sample the tables of `observers` nodes in the last ones."""
    draw = Draw(seed)
    period = plan.period_s
    gossips = {i + 1: Gossip(i + 1, plan) for i in range(nodes)}
    order = sorted((draw.random(), node) for node in gossips)
    all_nodes = tuple(gossips)
    seen = draw.sample(all_nodes, observers)
    means: list[float] = []
    oldest: list[float] = []
    known: list[float] = []
    for turn in range(periods):
        for phase, node in order:
            now = (turn + phase) * period
            own = gossips[node]
            _refresh_entry(own, now)
            for target in _others(own.targets(all_nodes, draw), node, all_nodes, draw):
                if loss and draw.random() < loss:
                    continue
                peer = gossips[target]
                peer.merge(own.message(now), now)
                if plan.push_pull and not (loss and draw.random() < loss):
                    _refresh_entry(peer, now)
                    own.merge(peer.message(now), now)
        if turn >= periods - snapshots:
            now = (turn + 1) * period
            for node in seen:
                ages = [now - born for _, born in gossips[node].table.values()]
                if ages:
                    means.append(mean(ages) / period)
                    oldest.append(max(ages) / period)
                known.append(len(ages) / (nodes - 1))
    return Ages(nodes, mean(means), mean(oldest), mean(known))


def _refresh_entry(gossip: Gossip, now: float) -> None:
    """Refresh the node's entry, as a real node does before every message."""
    sequence = 1 if gossip.entry is None else (gossip.entry.stamp & 0xFFFFFFFF) + 1
    gossip.publish(LoadEntry(gossip.own, stamp(1, sequence), 0.0, 0.0, 15000, 1.0, 1e9, 1e9), now)


def _others(targets: list[int], node: int, all_nodes: tuple[int, ...], draw: Draw) -> list[int]:
    """The targets, with this node itself replaced by another one."""
    result: list[int] = []
    for target in targets:
        while target == node:
            target = all_nodes[draw.below(len(all_nodes))]
        result.append(target)
    return result
