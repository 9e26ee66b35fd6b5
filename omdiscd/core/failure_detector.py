"""SWIM failure detection: probe a silent member directly, then indirectly, then suspect it, then declare it dead.

Any authenticated datagram from a member clears the suspicion at once. If this node was itself stalled, it does not
count that time against others. Sources: SWIM (DSN 2002), Lifeguard (arXiv 1707.00788).
"""

from typing import TYPE_CHECKING

from omdiscd.core.awareness import Awareness
from omdiscd.core.effects import Effect, Multicast, Send
from omdiscd.core.member import Member, MemberState, Probe, Timings
from omdiscd.core.roster import Roster
from omdiscd.core.suspicion import Suspicion
from omdiscd.wire.messages import Ping, PingRequest, Suspect

if TYPE_CHECKING:
    from random import Random

HELPERS = 3
"""Members asked to probe for us (SWIM's k)."""
LATE_S = 0.5
"""A tick later than this means that this node itself was stopped."""
SUSPECTS_TOLD = 3
"""Members told of a suspicion where there is no multicast."""
_JOINING_TIMEOUT_S = 30.0
_JITTER_S = 0.01
"""Tolerance for a tick that comes slightly early, so that a probe's timeout is not delayed by a whole tick."""


class FailureDetector:
    """Runs failure detection for the members of `roster`; appends the messages to send to `out`."""

    def __init__(self, node: int, roster: Roster, timings: Timings, rng: Random, out: list[Effect], now: float) -> None:
        self.awareness = Awareness(now)
        self.uses_multicast = True
        self._node = node
        self._roster = roster
        self._timings = timings
        self._rng = rng
        self._out = out
        self._sequence = rng.getrandbits(40)
        self._last_tick = self._no_deaths_before = now
        self._false_alarm_at = float("-inf")

    def tick(self, now: float, expected_s: float) -> None:
        """Check every member's timers. `expected_s` is the nominal time since the last tick."""
        late = now - self._last_tick - expected_s
        if late > LATE_S:
            self.awareness.bad_sign(now, min(3, int(late)))
            self._discount_stall(late, now)
        self._last_tick = now
        self.awareness.tick(now)
        silent_s, alive = self._timings.silent_s, MemberState.ALIVE
        for member in list(self._roster):
            if member.state is alive:
                if now - member.heard_at > silent_s:
                    self._check_silent(member, now)
            elif member.state is MemberState.SUSPECT:
                self._check_suspect(member, now, len(self._roster.present()) - 1)
            elif member.state is MemberState.JOINING and now - member.heard_at > _JOINING_TIMEOUT_S:
                self._roster.set_state(member, MemberState.DEAD, now)

    def heard(self, member: Member, at: float, now: float) -> None:
        """Record that the member was heard from at time `at`, directly or according to a digest."""
        member.heard_at = max(member.heard_at, at)
        member.probe = None
        was_alone = member.suspicion is not None and not member.suspicion.is_confirmed
        if was_alone and now - self._false_alarm_at >= self._timings.silent_s:
            self._false_alarm_at = now  # a cut link causes many false suspicions at once; count them as one
            self.awareness.bad_sign(now)
        if member.state in (MemberState.SUSPECT, MemberState.DEAD):
            self._roster.set_state(member, MemberState.ALIVE, now)

    def acknowledged(self, node: int, boot_id: bytes, sequence: int, now: float) -> None:
        """Handle the acknowledgement of one of our probes, direct or indirect.

        The boot id is checked because a helper may know another daemon start, or another host, under that node number.
        """
        member = self._roster.get(node)
        if member is None or member.boot_id != boot_id or member.probe is None:
            return
        if member.probe.sequence == sequence:
            self.heard(member, now, now)

    def accused(self, member: Member, by: int, incarnation: int, now: float) -> None:
        """Record that node `by` suspects the member. Ignored if we have heard from the member recently."""
        if incarnation < member.incarnation or now - member.heard_at < 1.5 * self._timings.period_s:
            return
        if member.state is MemberState.ALIVE:
            self._roster.set_state(member, MemberState.SUSPECT, now)
            member.suspicion = Suspicion(now)
        if member.suspicion is not None:
            member.suspicion.confirm(by)

    def probe(self, member: Member, now: float) -> None:
        """Send the member a direct ping."""
        self._sequence += 1
        if member.probe is None:
            member.probe = Probe(now, self._sequence)
        ping = Ping(to=member.node, asker=self._node, sequence=member.probe.sequence)
        self._out.append(Send(member.address, member.gossip_port, ping))

    def _check_silent(self, member: Member, now: float) -> None:
        if member.probe is None:
            self.probe(member, now)
            return
        waited = now - member.probe.began + _JITTER_S
        timeout_s = self._timings.probe_s * self.awareness.factor
        if not member.probe.is_indirect:
            if waited >= timeout_s:
                member.probe.is_indirect = True
                self._ask_helpers(member, member.probe.sequence)
        elif waited >= 2 * timeout_s:
            self._suspect(member, now)

    def _check_suspect(self, member: Member, now: float, others: int) -> None:
        if member.suspicion is None:
            member.suspicion = Suspicion(now)
        factor, period_s = self.awareness.factor, self._timings.period_s
        # The minimum applies once others have confirmed, so our health does not scale it unless we are alone.
        shortest = self._timings.suspicion_min_periods * period_s * (1 if others else factor)
        longest = self._timings.suspicion_max_periods * period_s * factor
        if now >= self._no_deaths_before and member.suspicion.is_over(now, shortest, longest, others):
            self._roster.set_state(member, MemberState.DEAD, now)
            return
        if member.suspicion.is_news and now - member.suspicion.since >= self._timings.probe_s * factor:
            self._announce_suspicion(member, member.suspicion)
        if member.probe is None or now - member.probe.began >= period_s:
            member.probe = None
            self.probe(member, now)

    def _suspect(self, member: Member, now: float) -> None:
        self._roster.set_state(member, MemberState.SUSPECT, now)
        member.suspicion = Suspicion(now)
        self._announce_suspicion(member, member.suspicion)

    def _announce_suspicion(self, member: Member, suspicion: Suspicion) -> None:
        suspicion.is_told = True
        notice = Suspect(node=member.node, boot_id=member.boot_id, incarnation=member.incarnation)
        self._out.append(Send(member.address, member.gossip_port, notice))
        if self.uses_multicast:
            self._out.append(Multicast("gossip", notice))
        else:
            for other in self._roster.sample(self._rng, SUSPECTS_TOLD, without=member.node):
                self._out.append(Send(other.address, other.gossip_port, notice))

    def _ask_helpers(self, member: Member, sequence: int) -> None:
        for helper in self._roster.sample(self._rng, HELPERS, without=member.node):
            request = PingRequest(to=helper.node, target=member.node, sequence=sequence)
            self._out.append(Send(helper.address, helper.gossip_port, request))

    def _discount_stall(self, late: float, now: float) -> None:
        # A refutation may have been lost, so probe all suspects again before judging them. Do not postpone twice in a
        # row, or a slow node would never declare a member dead.
        if self._last_tick >= self._no_deaths_before:
            self._no_deaths_before = now + self._timings.probe_s
        for member in self._roster:
            member.heard_at = min(now, member.heard_at + late)
            if member.probe is not None:
                member.probe.began += late
            if member.suspicion is not None:
                member.suspicion.since += late
                member.probe = None
