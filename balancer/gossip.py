"""Gossip of load vectors: what a node sends, when and to which peers, and what it keeps of those it receives.

The period is fixed and only its phase is random, because strictly periodic senders spread updates faster than jittered
ones. Entries carry ages instead of clock readings. A message holds the newest entries and a rotating selection of the
others, so that no node is forgotten; with push-pull the receiver replies with its own vector. The table is bounded.
Entries with impossible values are kept separately and never forwarded.
"""

from collections.abc import Iterable, Sequence
from operator import itemgetter

import msgspec

from balancer.draw import Draw
from balancer.load_fields import UNKNOWN, LoadFields, decode_fields
from balancer.vector import Aged, LoadEntry, absurdity

FORGET_S = 120.0  # entries older than this leave the table
MAX_ABSURD = 256

_created_at = itemgetter(1)


class GossipPlan(msgspec.Struct, frozen=True):
    """Gossip parameters. A message holds the `window` newest entries, including the sender's, and `oldest` others."""

    period_s: float = 1.0
    fan_out: int = 1
    window: int = 24
    oldest: int = 8
    push_pull: bool = True
    cap: int = 4096  # entries kept, and at times an eighth more; the oldest go first
    own_only: bool = False  # send only this node's entry, as openMosix did
    urgent: bool = False  # a node that has just become idle tells a few others at once
    heard_first: bool = False  # the second message goes to a node recently heard of, as openMosix did

    def __post_init__(self) -> None:
        if self.period_s <= 0 or self.fan_out < 1 or self.window < 1 or self.oldest < 0 or self.cap < 1:
            raise ValueError("a gossip plan needs a positive period, fan-out, window and cap")


# openMosix sent only the node's own entry, to two nodes a second, and kept the last seven entries it received.
OPENMOSIX_PLAN = GossipPlan(fan_out=2, window=1, oldest=0, push_pull=False, cap=7, own_only=True, heard_first=True)


class Gossip:
    """One node's gossip state. Times are the node's monotonic seconds. Does no I/O."""

    def __init__(self, own: int, plan: GossipPlan, phase: float = 0.0) -> None:
        """`phase` is the share of a period (0..1) before the first message after the first tick."""
        self.own = own
        self.plan = plan
        self.entry: LoadEntry | None = None
        self.table: dict[int, tuple[LoadEntry, float]] = {}  # node -> (entry, its creation time by our clock)
        self.absurd: dict[int, tuple[LoadEntry, str, float]] = {}
        self.refute: int = 0  # a stamp for this node that peers still forward and that is newer than our current one
        self._last_fields: dict[int, tuple[LoadEntry, float]] = {}  # as `table`; kept when a newer entry has no fields
        self._phase = phase
        self._next_at: float | None = None
        self._published_at = 0.0
        self._rotation = 0

    def publish(self, entry: LoadEntry, now: float) -> None:
        """Set this node's entry, valid as of `now`."""
        self.entry = entry
        self._published_at = now

    def due(self, now: float) -> bool:
        """True once per period. A forward clock jump causes only one message; a backward jump restarts the period."""
        period = self.plan.period_s
        if self._next_at is None or self._next_at - now > period:
            self._next_at = now + self._phase * period
        if now < self._next_at:
            return False
        self._next_at += period
        if self._next_at <= now:
            self._next_at = now + period
        return True

    def merge(self, entries: Iterable[Aged], now: float, transit_s: float = 0.0) -> list[LoadEntry]:
        """Store and return the entries that are newer than the known ones. Impossible entries go to `absurd`."""
        table = self.table
        arrived = now - transit_s
        fresh: list[LoadEntry] = []
        for entry, age_s in entries:
            node = entry.node
            known = table.get(node)
            if known is not None and entry.stamp <= known[0].stamp:
                continue
            if node == self.own:
                if self.entry is not None and entry.stamp > self.entry.stamp:
                    self.refute = max(self.refute, entry.stamp)
                continue
            if age_s > FORGET_S:
                continue
            reason = absurdity(entry)
            if reason:
                if node in self.absurd or len(self.absurd) < MAX_ABSURD:
                    self.absurd[node] = (entry, reason, arrived - age_s)
                continue
            if not entry.fields and known is not None and known[0].fields:
                self._last_fields[node] = known
            table[node] = (entry, arrived - age_s)
            if self.absurd:
                self.absurd.pop(node, None)
            fresh.append(entry)
        if len(table) > self.plan.cap + self.plan.cap // 8:  # trim in batches, because sorting is slow
            self.table = {known[0].node: known for known in self.newest(self.plan.cap)}
            self._last_fields = {node: last for node, last in self._last_fields.items() if node in self.table}
        return fresh

    def fields_of(self, node: int, now: float) -> LoadFields:
        """The named fields of a node in the table.

        An entry loses them if they do not fit into a message. The last ones received then hold for FORGET_S, unless the
        node has restarted. They are not forwarded, because they may be older than the entry.
        """
        entry = self.table[node][0]
        if entry.fields:
            return decode_fields(entry.fields)
        last, born = self._last_fields.get(node, (None, 0.0))
        if last is None or last.stamp >> 32 != entry.stamp >> 32 or now - born > FORGET_S:
            return UNKNOWN
        return decode_fields(last.fields)

    def message(self, now: float) -> list[Aged]:
        """The entries to send now, starting with this node's."""
        plan = self.plan
        own = self.own_entry(now)
        if plan.own_only:
            return own
        room = plan.window - 1
        if len(self.table) <= room + plan.oldest:
            return own + [(entry, now - born) for entry, born in self.table.values()]
        ordered = self.newest()
        chosen = ordered[:room]
        rest = ordered[room:]
        if plan.oldest and rest:
            start = self._rotation % len(rest)
            chosen += (rest + rest)[start : start + min(plan.oldest, len(rest))]
            self._rotation = (start + plan.oldest) % len(rest)
        return own + [(entry, now - born) for entry, born in chosen]

    def newest(self, count: int | None = None) -> list[tuple[LoadEntry, float]]:
        """The `count` newest entries with their creation times, newest first; all, unsorted, if there are no more."""
        if count is not None and len(self.table) <= count:
            return list(self.table.values())
        return sorted(self.table.values(), key=_created_at, reverse=True)[:count]

    def own_entry(self, now: float) -> list[Aged]:
        """Only this node's entry, for an update that cannot wait for the next period."""
        return [] if self.entry is None else [(self.entry, max(0.0, now - self._published_at))]

    def targets(self, members: Sequence[int], draw: Draw) -> list[int]:
        """Choose this period's recipients from `members`, which excludes this node."""
        count = self.plan.fan_out
        if not members:
            return []
        if self.plan.heard_first and self.table:
            heard = list(self.table)
            chosen = {members[draw.below(len(members))], heard[draw.below(len(heard))]}
            return sorted(chosen)
        if count == 1:
            return [members[draw.below(len(members))]]
        return draw.sample(members, count)

    def forget(self, node: int) -> None:
        """Drop the entry of a member that left or died."""
        self.table.pop(node, None)
        self.absurd.pop(node, None)
        self._last_fields.pop(node, None)

    def expire(self, now: float) -> None:
        """Drop entries older than FORGET_S."""
        old = [node for node, (_, born) in self.table.items() if now - born > FORGET_S]
        for node in old:
            del self.table[node]
            self._last_fields.pop(node, None)
        for node in [node for node, (_, _, born) in self.absurd.items() if now - born > FORGET_S]:
            del self.absurd[node]
