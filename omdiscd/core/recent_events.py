"""A node's latest moves, failed moves, placed starts and losses.  Pure; times are monotonic seconds.

Starts of one program, failures with one cause and target, and one user's losses on one host are merged into a
series.  So a build that places a hundred programs a second takes one entry, and each kind of event has its own
room.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from omprotocol.node_activity import EventKind, NodeEvent

KEPT_PER_KIND: Final = 10
TOLD_PER_KIND: Final = 30
SERIES_GAP_S: Final[dict[EventKind, float]] = {
    "moved": 0.0,
    "failed": 600.0,
    "started": 30.0,
    "recovered": 600.0,
    "lost": 600.0,
}
"""An event that follows its like within this time belongs to the same series."""


@dataclass
class _Series:
    key: Hashable
    first_at: float
    last_at: float
    latest: NodeEvent
    count: int = 0
    targets: set[int] = field(default_factory=set)


class RecentEvents:
    """The last KEPT_PER_KIND series of each kind."""

    def __init__(self) -> None:
        self._series: dict[EventKind, list[_Series]] = {kind: [] for kind in SERIES_GAP_S}

    def add(self, event: NodeEvent, now: float) -> None:
        """Record one event that has just happened."""
        key = event.command if event.kind == "started" else (event.cause, event.target, event.uid)
        kept, since = self._series[event.kind], now - SERIES_GAP_S[event.kind]
        series = next((one for one in reversed(kept) if one.key == key and one.last_at > since), None)
        if series is None:
            series = _Series(key, now, now, event)
        else:
            kept.remove(series)
        series.last_at, series.latest = now, event
        series.count += 1
        series.targets.add(event.target)
        kept.append(series)
        del kept[:-KEPT_PER_KIND]

    def events(self, now: float) -> list[NodeEvent]:
        """One event for each series."""
        return [
            msgspec.structs.replace(
                one.latest,
                age_s=round(now - one.last_at, 1),
                span_s=round(one.last_at - one.first_at, 1),
                count=one.count,
                hosts=len(one.targets),
            )
            for kept in self._series.values()
            for one in kept
        ]


def newest_events(told: Iterable[tuple[Iterable[NodeEvent], float]]) -> list[NodeEvent]:
    """The newest TOLD_PER_KIND events of each kind, newest first.  `told`: each node's events, and their delay."""
    aged = [(event.age_s + delay_s, event) for events, delay_s in told for event in events]
    aged.sort(key=lambda pair: pair[0])
    room = dict.fromkeys(SERIES_GAP_S, TOLD_PER_KIND)
    newest = []
    for age_s, event in aged:
        if room[event.kind]:
            room[event.kind] -= 1
            newest.append(msgspec.structs.replace(event, age_s=round(age_s, 1)))
    return newest
