"""The "power of two choices" (Mitzenmacher 2001): a new program starts on the less loaded of two random nodes."""

from balancer.draw import Draw
from balancer.facts import MoveTo, Stay, View
from balancer.gossip import GossipPlan
from balancer.reasons import NotMoved
from balancer.trace import Trace


class TwoChoicesPolicy:
    """Starts a program on the less loaded of two random nodes, and never moves it.

    `choose_place` returns the two nodes; the core asks both for their current load.
    """

    name = "two-choices"
    asks_first = True
    ushers = False
    compares = True
    plan = GossipPlan()

    def choose_move(self, view: View, draw: Draw, trace: Trace | None) -> MoveTo | Stay:
        return Stay(NotMoved.ONLY_PLACEMENT())

    def choose_place(
        self, view: View, rss_bytes: float, allowed: frozenset[int] | None, draw: Draw, trace: Trace | None
    ) -> tuple[int, ...]:
        nodes = [view.own.node] + [peer.node for peer in view.peers if not peer.refuses and not peer.distrust]
        if allowed is not None:
            nodes = [node for node in nodes if node in allowed]
        return tuple(draw.sample(nodes, 2))
