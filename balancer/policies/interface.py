"""The interface of a balancing policy. Policies are stateless: they use only the view and the generator given."""

from typing import Protocol

from balancer.draw import Draw
from balancer.facts import MoveTo, Stay, View
from balancer.gossip import GossipPlan
from balancer.trace import Trace


class Policy(Protocol):
    """Chooses a move for a loaded node, and a node for a new program."""

    @property
    def name(self) -> str: ...

    @property
    def asks_first(self) -> bool:
        """True when a target is asked for a lease before anything moves."""
        ...

    @property
    def ushers(self) -> bool:
        """True if memory ushering (`balancer.usher`) and returns (`balancer.returns`) accompany this policy."""
        ...

    @property
    def compares(self) -> bool:
        """True when all nodes named for a new program are asked and the least loaded one takes it."""
        ...

    @property
    def plan(self) -> GossipPlan:
        """The gossip parameters this policy was designed for."""
        ...

    def choose_move(self, view: View, draw: Draw, trace: Trace | None) -> MoveTo | Stay:
        """Choose a process and its targets, or give the reason why nothing moves."""
        ...

    def choose_place(
        self, view: View, rss_bytes: float, allowed: frozenset[int] | None, draw: Draw, trace: Trace | None
    ) -> tuple[int, ...]:
        """Where a new program should start, first choice first; empty = here."""
        ...
