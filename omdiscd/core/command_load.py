"""Averages how busy one command and the other nodes were while it ran.  Pure."""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from balancer.facts import PeerFacts

_PEAK_SHARE: Final = 0.2
"""More processes for a smaller share of the time are no sign of more workers: a launcher is busy at times too."""


class CommandLoad:
    """The attributes are explained in `omdiscd.following.service.CommandUse`."""

    def __init__(self) -> None:
        self.mean_busy = self.unused_share = self.missed_share = 0.0
        self._ticks_by_busy: Counter[int] = Counter()

    def tick(
        self, demands: Collection[float], away_on: Iterable[int], hosts: Collection[PeerFacts], *, is_crowded: bool
    ) -> None:
        """`demands`: the processors that each of its processes at home wants.  `away_on`: the host of each other job.

        A host's reported load lags, so it counts as no less than the number of those jobs.
        """
        jobs = Counter(away_on)
        self._ticks_by_busy[round(sum(min(1.0, demand) for demand in demands)) + jobs.total()] += 1
        spare = sum(max(0.0, max(1.0, host.cpus) - max(host.load, jobs[host.node])) for host in hosts)
        unused = spare / sum(max(1.0, host.cpus) for host in hosts) if hosts else 0.0
        ticks = self._ticks_by_busy.total()
        self.mean_busy += (sum(demands) - self.mean_busy) / ticks
        self.unused_share += (unused - self.unused_share) / ticks
        self.missed_share += (unused * is_crowded - self.missed_share) / ticks

    @property
    def at_once(self) -> int:
        """The most processes that were busy at once for more than a moment."""
        ticks = 0
        for busy in sorted(self._ticks_by_busy, reverse=True):
            if (ticks := ticks + self._ticks_by_busy[busy]) >= _PEAK_SHARE * self._ticks_by_busy.total():
                return busy
        return 0
