"""Draining a node: every movable process leaves, the one with the most CPU time first.

Load thresholds and minimum residence times do not apply; the target's memory still has to suffice.
"""

from balancer.candidates import pair_reason, peer_reason
from balancer.cost import share
from balancer.draw import Draw
from balancer.facts import MoveTo, Stay, View
from balancer.reasons import NotMoved
from balancer.trace import Trace


def drain(view: View, draw: Draw, trace: Trace | None = None) -> MoveTo | Stay:
    """Choose the next process to leave, and the least loaded targets for it. Guests leave before local processes."""
    limits = view.limits
    own = view.own
    peers = [peer for peer in view.peers if not peer_reason(peer, limits)]
    order = sorted(view.processes, key=lambda p: (p.home == own.node, -p.cpu_s, p.pid))
    for process in order:
        reason = process.exempt or ", ".join(process.vetoes)
        if process.locked and process.home == own.node:
            reason = reason or "locked at home"
        if reason:
            if trace is not None:
                trace.note("drain", reason, pid=process.pid)
            continue
        rated = [
            (share(peer.load + process.demand, peer.speed, peer.cpus), peer.link.is_slow, draw.random(), peer.node)
            for peer in peers
            if not pair_reason(process, peer, view.nodes, limits, emergency=True)
        ]
        if rated:
            rated.sort()
            targets = tuple(node for *_, node in rated[: limits.tries])
            return MoveTo(process.pid, targets, "this node is being emptied", "drain")
        if trace is not None:
            trace.note("drain", "no node can take it", pid=process.pid)
    return Stay(NotMoved.DRAINED())
