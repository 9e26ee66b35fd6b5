"""The record of one cluster member, and the timings of failure detection.

Times are readings of the caller's monotonic clock, in seconds.
"""

from dataclasses import dataclass
from enum import Enum

from omdiscd.core.replay_window import ReplayWindow
from omdiscd.core.suspicion import Suspicion


class MemberState(Enum):
    """A member's state, as seen by this node."""

    JOINING = "joining"
    """Known and authentic, but does not hold its node number (yet)."""
    ALIVE = "alive"
    SUSPECT = "suspect"
    """Not heard of, and did not answer a probe; still counts as a member."""
    DEAD = "dead"
    LEFT = "left"
    """It announced that it was leaving; this boot id does not come back."""


PRESENT = (MemberState.ALIVE, MemberState.SUSPECT)
"""States that count as up."""


@dataclass(frozen=True)
class Timings:
    """The periods and timeouts of membership."""

    period_s: float = 1.0
    """The interval between a node's pulses (heartbeats)."""
    announce_s: float = 10.0
    """The interval between announcements once a node has started."""
    joining_s: float = 1.0
    """How long a new node listens for another user of its number before it takes the number."""
    silent_periods: float = 2.5
    """A member is probed after this many silent periods: slightly more than the pulse interval of an idle node."""
    probe_periods: float = 0.5
    """How long each of the direct and the indirect probe waits."""
    suspicion_min_periods: float = 3.5
    """With both probes, 4.5 periods pass after the first unanswered ping.

    A node that stalls for 4 periods is thus never declared dead.
    """
    suspicion_max_periods: float = 6.0
    forget_s: float = 86400.0
    """How long a dead member is remembered."""

    @property
    def silent_s(self) -> float:
        return self.silent_periods * self.period_s

    @property
    def probe_s(self) -> float:
        return self.probe_periods * self.period_s


@dataclass(slots=True)
class Probe:
    """A probe in progress: its start time, its sequence number, and whether it has become indirect."""

    began: float
    sequence: int
    is_indirect: bool = False


@dataclass(slots=True)
class Member:
    """A member of the cluster. Each start of a node's daemon is a new `Member`."""

    node: int
    boot_id: bytes
    addresses: tuple[int, ...]
    gossip_port: int
    peer_port: int
    name: str
    version: str
    incarnation: int
    state: MemberState
    heard_at: float
    """When it was last heard from, by this node or another."""
    state_since: float
    active_since: float
    """Since when it has held its node number, as it reports."""
    window: ReplayWindow
    probe: Probe | None = None
    suspicion: Suspicion | None = None
    profile: bytes = b""
    """Its announced migration profile, which is constant for one start of its daemon."""
    node_id: bytes = b""

    @property
    def address(self) -> int:
        """The primary address, as an integer."""
        return self.addresses[0]

    @property
    def is_present(self) -> bool:
        """Whether it counts as up."""
        return self.state in PRESENT
