"""The gain of a move: progress per second, less the cost of system calls served at home, and how long it lasts.

Without earlier runs of its program, the expected remaining CPU time of a process is what it has used so far
(Harchol-Balter and Downey: Pr[life > a | life > b] = b / a).
"""

from balancer.cost import node_cost
from balancer.decay import CPUJOB, IOJOB
from balancer.facts import Limits, OwnFacts, PeerFacts, ProcessFacts, speed_at
from balancer.links import LAN, LinkSpeed


def lasting_s(process: ProcessFacts, own: OwnFacts, limits: Limits) -> float:
    """How long a move pays off: the process's expected remaining CPU time, capped by the imbalance's expected life.

    An imbalance is expected to last as long as it already has, and at least `limits.horizon_s`.
    """
    return min(max(limits.horizon_s, own.steady_s), max(limits.least_life_s, process.cpu_s))


def relief(own: OwnFacts, process: ProcessFacts, nodes: int) -> float:
    """How much this node's cost falls when the process leaves."""
    without = _cost(own, own.load - process.demand, own.mem_used - process.rss_bytes, nodes)
    return _cost(own, own.load, own.mem_used, nodes) - without


def burden(peer: PeerFacts, process: ProcessFacts, nodes: int) -> float:
    """How much a peer's cost rises when the process arrives."""
    used = max(0.0, peer.mem_total - peer.mem_free)
    after = _cost(peer, peer.load + process.demand, used + process.rss_bytes, nodes)
    return after - _cost(peer, peer.load, used, nodes)


def _cost(node: OwnFacts | PeerFacts, load: float, mem_used: float, nodes: int) -> float:
    return node_cost(load, speed_at(node, load), node.cpus, mem_used, node.mem_total, nodes)


def io_loss_s(calls: float, size_bytes: float, limits: Limits, link: LinkSpeed = LAN) -> float:
    """The time that so many calls and bytes take when they are served at home."""
    calls_s = calls * (limits.rtt_s + link.added_call_s)
    return max(calls_s, size_bytes / limits.home_bytes_per_s + size_bytes * link.added_s_per_byte)


def away_loss(
    process: ProcessFacts, here: int, there: int, limits: Limits, to_there: LinkSpeed = LAN, to_home: LinkSpeed = LAN
) -> float:
    """Extra seconds per second spent on system calls served at home after the move; negative for a move home.

    The links are those from `here`.  A host does not know the link between two other nodes, and assumes the worse.
    """
    if process.decay_class == CPUJOB:
        return 0.0
    traffic = process.io_calls_per_s, process.io_bytes_per_s, limits
    before = io_loss_s(*traffic, to_home) if here != process.home else 0.0
    after = max(before, io_loss_s(*traffic, to_there)) if there != process.home else 0.0
    return after - before


def cpu_weight(process: ProcessFacts) -> float:
    """The weight of CPU gain for a process: 0 for decay class iojob, which is judged by I/O alone, else 1."""
    return 0.0 if process.decay_class == IOJOB else 1.0
