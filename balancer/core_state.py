"""The part of `balancer.node.BalancerCore` that its components use.

The announcer, the departures and the placement of new programs depend on this protocol, so they need not import
the class that creates them.
"""

from typing import Protocol

from balancer.allowance import Room
from balancer.draw import Draw
from balancer.facts import View
from balancer.gossip import Gossip
from balancer.history import History
from balancer.leases import LeaseBook
from balancer.load import LoadFilters
from balancer.migration_cost import MoveCost
from balancer.peers import PeerBook
from balancer.policies.interface import Policy
from balancer.processes import ProcessTable
from balancer.ring import DecisionRing
from balancer.settings import Settings
from balancer.trust import TrustBook


class CoreState(Protocol):
    """The state that the components of one node's balancer share."""

    node: int
    settings: Settings
    policy: Policy
    draw: Draw
    gossip: Gossip
    members: tuple[int, ...]
    processes: ProcessTable
    peers: PeerBook
    trust: TrustBook
    leases: LeaseBook
    filters: LoadFilters
    efficiency: float
    move_cost: MoveCost
    history: History
    share: float  # of a CPU that a runnable process got at the last tick
    ring: DecisionRing
    peak_load: float

    @property
    def mem_total(self) -> float:
        """The node's memory in bytes."""

    def load(self) -> float:
        """Runnable processes on this node, including reserved and starting ones."""

    def offer(self) -> Room:
        """The part of this node that is for guests."""

    def mem_free(self) -> float:
        """Free bytes, less reservations."""

    def has_room(self, more: int = 0, more_bytes: float = 0.0) -> bool:
        """True when `more` additional processes would each get a CPU of the fastest known kind, and memory."""

    def has_memory(self, more_bytes: float = 0.0) -> bool:
        """True when so much more would fit, even after the processes here have grown for the duration of a move."""

    def next_ask_id(self) -> int:
        """Return a new id for a lease request."""

    def view(self, now: float) -> View:
        """Return a snapshot of this node and its peers for a decision."""
