"""The schedule of this node's outgoing membership messages: announcements, pulses, gossip, digests and leave.

A pulse (heartbeat) is sent every period while the load changes and every other period otherwise. The phase is random
but there is no jitter, because strictly periodic senders spread updates fastest. Announcements are frequent at first,
then rare. Messages are emitted as effects.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

import msgspec

from omdiscd.core.claim import Claim, ClaimState
from omdiscd.core.digest import Hearsay
from omdiscd.core.effects import Effect, Multicast, Send
from omdiscd.core.gossip_payload import GossipPayload, NoPayload
from omdiscd.core.member import Member, Timings
from omdiscd.core.roster import Roster
from omdiscd.wire.messages import INCARNATION_MAX, Announce, Digest, GossipMessage, Leave, MembershipMessage, Pulse

if TYPE_CHECKING:
    from random import Random

EARLY_ANNOUNCEMENTS = 3
"""Announcements in quick succession after a start or a change, since any may be lost."""
EARLY_S = 0.3
OUT_S = 3.0
"""The interval between announcements while a rival holds this node's number."""
FAN_OUT_UNICAST = 3
"""Members gossiped with in a period where there is no multicast."""
REPAIR_PERIODS = 5.0
"""With multicast, the periods between unicast digests and load vectors, which then only repair lost pulses."""
CONTACTS_MAX = 16
"""The most absent members of earlier times that get each announcement by unicast."""
FAREWELLS_MAX = 64
"""Without multicast, the most members that get a `Leave` message by unicast."""


@dataclass(frozen=True)
class Channels:
    """How this node reaches others.

    `seeds` are (IPv4 as an integer, UDP port) pairs that get announcements by unicast.
    """

    seeds: tuple[tuple[int, int], ...] = ()
    uses_multicast: bool = True

    @property
    def is_broad(self) -> bool:
        """Whether multicast is relied on to reach all members, which it is not if seeds are set."""
        return self.uses_multicast and not self.seeds


class Speech:
    """Emits one node's periodic messages. `me` holds the constant fields of its announcement."""

    def __init__(
        self,
        claim: Claim,
        roster: Roster,
        hearsay: Hearsay,
        me: Announce,
        channels: Channels,
        timings: Timings,
        rng: Random,
        out: list[Effect],
        now: float,
    ) -> None:
        self.me = me
        self.incarnation = 1
        self.payload: GossipPayload = NoPayload()
        self.contacts: dict[int, tuple[int, int]] = {}
        """By number, the address and port of each node that has been a member, also before this start."""
        self._claim = claim
        self._roster = roster
        self._digests = hearsay
        self._channels = channels
        self._timings = timings
        self._rng = rng
        self._out = out
        self._announcements = 0
        self._announce_at = now
        self._pulse_at = now + rng.random() * timings.period_s
        self._is_quiet = False
        self._gossip_at = now + rng.random() * timings.period_s
        self._digest_at = now + rng.random() * timings.period_s

    def announcement(self, now: float) -> Announce:
        """Return this node's current announcement."""
        return msgspec.structs.replace(
            self.me,
            incarnation=self.incarnation,
            active_ms=self._claim.active_ms(now),
            is_joining=self._claim.state is not ClaimState.ACTIVE,
        )

    def announce(self, now: float) -> None:
        """Announce now, and a few times more soon."""
        self._announcements = 0
        self._announce(now)

    def tick(self, now: float) -> None:
        """Emit the messages that are due."""
        if now >= self._announce_at:
            self._announce(now)
        if self._claim.state is not ClaimState.ACTIVE:
            return
        period_s = self._timings.period_s
        if now >= self._pulse_at:
            has_stalled = now - self._pulse_at >= period_s
            self._pulse_at = _next(self._pulse_at, period_s, now)
            self._is_quiet = not (self._is_quiet or has_stalled or self.payload.has_news())
            if not self._is_quiet:
                self._pulse(now)
        unicast_period_s = period_s * (REPAIR_PERIODS if self._channels.is_broad else 1.0)
        if now >= self._gossip_at:
            self._gossip_at = _next(self._gossip_at, unicast_period_s, now)
            for member in self._partners():
                self.gossip_to(member.node, member.address, member.gossip_port, True, now)
        if now >= self._digest_at:
            self._digest_at = _next(self._digest_at, unicast_period_s, now)
            for member in self._partners():
                self.digest_to(member.node, member.address, member.gossip_port, True, now)

    def gossip_to(self, node: int, address: int, port: int, wants_answer: bool, now: float) -> None:
        """Send the load vector to one member. An empty one is skipped if multicast reaches all members."""
        payload = self.payload.encode_vector(now)
        if payload or not self._channels.is_broad:
            active_ms = self._claim.active_ms(now)
            message = GossipMessage(node, wants_answer, self.incarnation, active_ms, payload, self.payload.extension())
            self._out.append(Send(address, port, message))

    def digest_to(self, node: int, address: int, port: int, wants_answer: bool, now: float) -> None:
        """Send a membership digest to one member."""
        message = Digest(node, wants_answer, self._digests.entries(now))
        self._out.append(Send(address, port, message))

    def refute(self, incarnation: int, address: int, port: int, now: float) -> None:
        """Refute a suspicion of this node: announce a higher incarnation to the accuser and to the group."""
        self.incarnation = min(max(self.incarnation, incarnation) + 1, INCARNATION_MAX)  # or no node could read us
        announcement = self.announcement(now)
        self._out.append(Send(address, port, announcement))
        self._multicast("gossip", announcement)

    def leave(self) -> None:
        """Announce that this node is leaving."""
        message = Leave(self.incarnation)
        self._multicast("discovery", message)
        self._multicast("gossip", message)
        if not self._channels.is_broad:
            for member in self._roster.sample(self._rng, FAREWELLS_MAX):
                self._out.append(Send(member.address, member.gossip_port, message))
        for rival in self._claim.rivals.values():
            self._out.append(Send(rival.address, rival.gossip_port, message))

    def _announce(self, now: float) -> None:
        self._announcements += 1
        if self._announcements < EARLY_ANNOUNCEMENTS:
            wait_s = EARLY_S
        else:
            wait_s = OUT_S if self._claim.state is ClaimState.OUT else self._timings.announce_s
        self._announce_at = now + wait_s
        announcement = self.announcement(now)
        self._multicast("discovery", announcement)
        for address, port in dict.fromkeys((*self._channels.seeds, *self._absent_contacts())):
            if address not in self.me.addresses:
                self._out.append(Send(address, port, announcement))
        for rival in self._claim.rivals.values():
            self._out.append(Send(rival.address, rival.gossip_port, announcement))

    def _absent_contacts(self) -> list[tuple[int, int]]:
        present = {member.node for member in self._roster.present()} if self.contacts else set()
        absent = [contact for node, contact in self.contacts.items() if node not in present]
        return absent if len(absent) <= CONTACTS_MAX else self._rng.sample(absent, CONTACTS_MAX)

    def _pulse(self, now: float) -> None:
        payload = self.payload.encode_own(now)
        pulse = Pulse(self.incarnation, self._claim.active_ms(now), payload, self.payload.extension())
        self._multicast("gossip", pulse)

    def _partners(self) -> list[Member]:
        return self._roster.sample(self._rng, 1 if self._channels.is_broad else FAN_OUT_UNICAST)

    def _multicast(self, channel: Literal["discovery", "gossip"], message: MembershipMessage) -> None:
        if self._channels.uses_multicast:
            self._out.append(Multicast(channel, message))


def _next(due: float, period_s: float, now: float) -> float:
    """Return the next time in phase with `due`, skipping missed periods."""
    due += period_s
    return due if due > now else now + period_s - (now - due) % period_s
