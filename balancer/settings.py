"""What the administrator can set about balancing on one node."""

import msgspec

from balancer.allowance import UNLIMITED, Allowance
from balancer.decay import DecayRates
from balancer.facts import DEFAULT_LIMITS, Limits
from balancer.gossip import GossipPlan
from balancer.speed import STANDARD_SPEED
from balancer.topology import ALL_FAST, Topology


class Settings(msgspec.Struct, frozen=True):
    """One node's settings. `mosctl` changes them while the daemon runs; a changed copy replaces the old one."""

    policy: str = "ours"
    speed: int = STANDARD_SPEED
    cpus: float = 1.0  # CPUs, or the quota in CPUs
    stay: bool = False
    lstay: bool = False
    block: bool = False
    quiet: bool = False  # do not gossip this node's load
    draining: bool = False
    decay: DecayRates = DecayRates()
    plan: GossipPlan | None = None  # None = the policy's own
    limits: Limits = DEFAULT_LIMITS
    rest_after_refusal_s: float = 0.5
    ask_timeout_s: float = 1.0
    place_lease_s: float = 2.0  # duration of a lease for a new program
    move_timeout_s: float = 600.0  # a move is no longer tracked after this long
    starts_programs: bool = False  # accept programs that other nodes place at exec
    processor_model: int | None = None  # see `LoadFields`
    allowance: Allowance = UNLIMITED
    topology: Topology = ALL_FAST

    @property
    def fast_cpus(self) -> float:
        """How many processes run at full speed here."""
        return self.topology.fast_cpus(self.cpus)
