"""Membership digests: second-hand member lists, for networks without multicast and to repair lost datagrams.

A digest refreshes known members and triggers a challenge to unknown ones. It never adds a member or declares one dead
by itself.
"""

import heapq
from collections.abc import Iterable

from omdiscd.core.failure_detector import FailureDetector
from omdiscd.core.member import Member, MemberState, Timings
from omdiscd.core.roster import Roster
from omdiscd.wire.messages import DIGEST_MAX, DigestEntry

OLDEST_IN_TURN = 8
"""Digest slots that rotate through all members, so that none is left out. The rest hold the most recently heard."""
STALE_PERIODS = 10.0
"""A digest entry older than this many periods triggers no challenge."""


class Hearsay:
    """Builds digests of the members in `roster`, and merges received ones."""

    def __init__(self, node: int, roster: Roster, detector: FailureDetector, timings: Timings) -> None:
        self._node = node
        self._roster = roster
        self._detector = detector
        self._timings = timings
        self._rotation = 0

    def entries(self, now: float) -> tuple[DigestEntry, ...]:
        """The next digest: the most recently heard members and a rotating few others, up to DIGEST_MAX."""
        known = [m for m in self._roster if m.is_present]
        if len(known) > DIGEST_MAX:
            newest = heapq.nlargest(DIGEST_MAX - OLDEST_IN_TURN, known, key=lambda m: m.heard_at)
            named = {m.node for m in newest}
            others = [m for m in known if m.node not in named]
            start = self._rotation % len(others)
            self._rotation += OLDEST_IN_TURN
            known = newest + (others[start:] + others[:start])[:OLDEST_IN_TURN]
        return tuple(_entry(member, now) for member in known)

    def absorb(self, entries: Iterable[DigestEntry], now: float) -> list[DigestEntry]:
        """Merge a received digest and return the entries that should be challenged."""
        unknown: list[DigestEntry] = []
        for entry in entries:
            if entry.node == self._node:
                continue
            heard_at = now - entry.age_ms / 1000
            member = self._roster.get(entry.node)
            if member is None or member.boot_id != entry.boot_id:
                if now - heard_at <= STALE_PERIODS * self._timings.period_s:
                    unknown.append(entry)
            elif heard_at > member.heard_at:
                self._refresh(member, heard_at, now)
        return unknown

    def _refresh(self, member: Member, heard_at: float, now: float) -> None:
        if member.state is MemberState.ALIVE:
            member.heard_at = heard_at
        elif member.state is MemberState.JOINING:
            member.heard_at = heard_at
            if heard_at > member.state_since:  # digests name only nodes that hold their number
                self._roster.set_state(member, MemberState.ALIVE, now)
        elif member.state is MemberState.SUSPECT and member.suspicion is not None:
            if heard_at > member.suspicion.since:
                self._detector.heard(member, heard_at, now)
        elif member.state is MemberState.DEAD and now - heard_at < self._timings.silent_s:
            self._detector.probe(member, now)


def _entry(member: Member, now: float) -> DigestEntry:
    return DigestEntry(
        node=member.node,
        boot_id=member.boot_id,
        address=member.address,
        gossip_port=member.gossip_port,
        incarnation=member.incarnation,
        age_ms=max(0, int((now - member.heard_at) * 1000)),
    )
