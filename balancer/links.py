"""The delay and the rate of the link to each peer, and when to measure them again.

A probe easily comes out too slow, as when the link or one of its ends is busy.  So the best of the latest probes
counts, and a probe that is worse than a LAN is repeated.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

CALL_S, HOME_BYTES_PER_S = 0.0005, 80e6
"""What a call served at home takes, and how fast its data passes, where the software is the limit and not the link."""
_DELAY_IN_CALL_S: Final = 0.0003  # that of a LAN
SLOW: Final = 4.0
"""A link counts as slow from this `slowness` on, which means about 2 ms or 160 Mbit/s."""
_DOUBTFUL: Final = 1.5
_KEPT, _LEAST_FOR_RATE = 6, 3  # probes
RENEW_S, CONFIRM_S = 60.0, 15.0
_GAP_S, _RENEWAL_GAP_S = 0.5, 10.0
_IDLE_PROBES_PER_S: Final = 4.0
"""Of a whole cluster that has no work."""


class LinkSpeed(msgspec.Struct, frozen=True, gc=False):
    """`delay_s`: a round trip.  `bytes_per_s`: towards the peer; None if that is not known."""

    delay_s: float = 0.0
    bytes_per_s: float | None = None

    def __str__(self) -> str:
        rate = f", {8 * self.bytes_per_s / 1e6:.0f} Mbit/s" if self.bytes_per_s else ""
        return f"{1e3 * self.delay_s:.1f} ms{rate}"

    @property
    def added_call_s(self) -> float:
        """How much longer a round trip takes than on a LAN."""
        return max(0.0, self.delay_s - _DELAY_IN_CALL_S)

    @property
    def added_s_per_byte(self) -> float:
        """How much longer a byte takes than on a LAN."""
        return max(0.0, 1 / self.bytes_per_s - 1 / HOME_BYTES_PER_S) if self.bytes_per_s else 0.0

    def added_s(self, round_trips: float, size_bytes: float) -> float:
        """How much longer an exchange takes than on a LAN."""
        return round_trips * self.added_call_s + size_bytes * self.added_s_per_byte

    @property
    def slowness(self) -> float:
        """How many times longer a call or its data takes than on a LAN, whichever is more; at least 1."""
        return 1 + max(self.added_call_s / CALL_S, self.added_s_per_byte * HOME_BYTES_PER_S)

    @property
    def is_slow(self) -> bool:
        """Whether it is far slower than a LAN."""
        return self.slowness >= SLOW


LAN: Final = LinkSpeed()
"""What is assumed of a link that has not been measured."""


class LinkProbe(NamedTuple):
    """One measurement.  Unless it `is_clean`, a loss or the receiver has held it up, and its rate is rough."""

    speed: LinkSpeed
    is_clean: bool = True


class LinkBook:
    """The links from one node to its peers.  `now` is in seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._probes: dict[int, deque[LinkProbe]] = {}
        self._speeds: dict[int, LinkSpeed] = {}
        self._tried_at: dict[int, float] = {}
        self._last_try_at = -math.inf

    def of(self, node: int) -> LinkSpeed:
        """The link to a node."""
        return self._speeds.get(node, LAN)

    def note(self, node: int, probe: LinkProbe) -> None:
        """Take a measurement."""
        probes = self._probes.setdefault(node, deque(maxlen=_KEPT))
        probes.append(probe)
        *lower, rate = sorted(one.speed.bytes_per_s or 0.0 for one in probes)
        if len(probes) == _KEPT and rate < HOME_BYTES_PER_S:
            rate = lower[-1]  # a rate limit lets a burst pass now and then
        is_sure = rate >= HOME_BYTES_PER_S or len(probes) >= _LEAST_FOR_RATE
        self._speeds[node] = LinkSpeed(min(one.speed.delay_s for one in probes), rate if rate and is_sure else None)

    def forget(self, node: int) -> None:
        """The node has left, and may return by another link."""
        for table in (self._probes, self._speeds, self._tried_at):
            table.pop(node, None)

    def next_to_probe(self, members: Iterable[int], now: float, *, has_work: bool, pace: float = 1.0) -> int:
        """The node whose link is to be measured now, or 0.  `pace` lengthens the gap between two probes.

        A node without work measures each link until it is known, and then sends no more probes.
        """
        nodes, quiet_s = list(members), (now - self._last_try_at) / pace
        if quiet_s < max(_GAP_S, 0.0 if has_work else len(nodes) / _IDLE_PROBES_PER_S):
            return 0
        may_renew = has_work and quiet_s >= _RENEWAL_GAP_S
        tried = ((self._tried_at.get(node, -math.inf), node) for node in nodes)
        due = [(at, node) for at, node in tried if now - at >= self._valid_s(node, may_renew=may_renew)]
        if not due:
            return 0
        _, node = min(due)
        self._tried_at[node] = self._last_try_at = now
        return node

    def _valid_s(self, node: int, *, may_renew: bool) -> float:
        if not (probes := self._probes.get(node)):
            return RENEW_S  # after a probe that has failed
        is_doubtful = [one.speed.slowness > _DOUBTFUL or not one.is_clean for one in probes]
        if all(is_doubtful) and len(probes) < _KEPT:
            return 0.0
        if not may_renew:
            return math.inf
        return CONFIRM_S if probes[-1].speed.slowness > _DOUBTFUL * self.of(node).slowness else RENEW_S
