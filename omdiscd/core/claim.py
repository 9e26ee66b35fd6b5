"""This node's claim to its node number, and conflicts with other hosts ("rivals") that claim it.

Numbers derive from addresses, so hosts in different networks can collide. A starting node yields to one that holds the
number. If both hold it, the one that has held it longer wins, and if that is too close to call, the smaller boot id.
The loser keeps announcing itself and takes the number when it is free. Rivals must pass a challenge like any other boot
id, so replays have no effect.
"""

from dataclasses import dataclass
from enum import Enum

from omdiscd.core.replay_window import ReplayWindow

RIVALS_MAX = 8
"""The most rivals tracked at once; others are ignored until one of these is gone."""
RIVAL_FRESH_S = 8.0
"""A rival that has been silent this long no longer holds the number."""
TOO_CLOSE_S = 2.0
"""Claims whose ages differ by less count as equally old, to allow for network delay."""
REPORT_S = 60.0
"""Shortest time between two reports of the same rival."""


class ClaimState(Enum):
    """Whether this node is about to take its number, holds it, or has lost it to a rival."""

    JOINING = "joining"
    ACTIVE = "active"
    OUT = "out"


@dataclass(slots=True)
class Rival:
    """Another host that uses this node's number."""

    boot_id: bytes
    address: int
    gossip_port: int
    window: ReplayWindow
    active_s: float
    """How long it had held the number when last heard from; 0 if it does not hold it."""
    heard_at: float
    reported_at: float = float("-inf")
    answered_at: float = float("-inf")

    def age(self, now: float) -> float:
        """How long it has held the number by now; 0 if it does not hold it."""
        return self.active_s + (now - self.heard_at) if self.active_s else 0.0


class Claim:
    """The state of this node's claim to its number. Call `judge` after every change and on every tick."""

    def __init__(self, boot_id: bytes, joining_s: float, now: float) -> None:
        self.state = ClaimState.JOINING
        self.rivals: dict[bytes, Rival] = {}
        self._boot_id = boot_id
        self._joining_s = joining_s
        self._joining_until = now + joining_s
        self._active_since = now

    def active_ms(self, now: float) -> int:
        """The milliseconds for which this node has held its number (at least 1), or 0 if it does not hold it."""
        return max(1, int((now - self._active_since) * 1000)) if self.state is ClaimState.ACTIVE else 0

    def add(self, rival: Rival) -> bool:
        """Add a rival. Returns False if the table is full."""
        if rival.boot_id not in self.rivals and len(self.rivals) >= RIVALS_MAX:
            return False
        self.rivals[rival.boot_id] = rival
        return True

    def drop(self, boot_id: bytes) -> None:
        """Forget a rival that left."""
        self.rivals.pop(boot_id, None)

    def winner(self, now: float) -> Rival | None:
        """Return the rival this node yields to, None when there is none."""
        return next((rival for rival in self.rivals.values() if self._yields_to(rival, now)), None)

    def judge(self, now: float) -> bool:
        """Bring the state up to date; True when it changed."""
        before = self.state
        for boot_id in [b for b, rival in self.rivals.items() if now - rival.heard_at > RIVAL_FRESH_S]:
            del self.rivals[boot_id]
        if self.winner(now) is not None:
            self.state = ClaimState.OUT
        elif self.state is ClaimState.OUT:
            self.state = ClaimState.JOINING
            self._joining_until = now + self._joining_s
        elif self.state is ClaimState.JOINING and now >= self._joining_until:
            self.state = ClaimState.ACTIVE
            self._active_since = now
        return self.state is not before

    def _yields_to(self, rival: Rival, now: float) -> bool:
        mine, theirs = self.active_ms(now) / 1000, rival.age(now)
        if bool(mine) != bool(theirs):
            return not mine
        if abs(mine - theirs) > TOO_CLOSE_S:
            return theirs > mine
        return rival.boot_id < self._boot_id
