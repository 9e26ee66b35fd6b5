"""Handles authenticated senders with an unknown boot id: challenges them and checks their announcements.

Used for new members and rivals alike. The caller decides what to do with a sender that has passed.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from omdiscd.core.challenges import Challenges
from omdiscd.core.effects import Effect, Send
from omdiscd.core.speech import Speech
from omdiscd.wire.header import DatagramHeader
from omdiscd.wire.messages import Announce, Answer, Challenge, Leave, MembershipMessage

if TYPE_CHECKING:
    from random import Random

NumberOf = Callable[[int], int | None]
"""Maps an address to its node number; None if it cannot be a node of this cluster."""


@dataclass(frozen=True)
class DatagramSource:
    """Where a datagram came from: IPv4 as an integer, UDP port."""

    address: int
    port: int


class Strangers:
    """Challenges unknown boot ids through `out`, and counts invalid announcements in `counts`."""

    def __init__(
        self, speech: Speech, number_of: NumberOf, rng: Random, out: list[Effect], counts: Counter[str]
    ) -> None:
        self._speech = speech
        self._number_of = number_of
        self._challenges = Challenges(rng)
        self._out = out
        self._counts = counts

    def hear(
        self, header: DatagramHeader, message: MembershipMessage, source: DatagramSource, now: float
    ) -> Announce | None:
        """Handle a message with an unknown boot id.

        Returns the sender's announcement once it has passed the challenge.
        """
        if isinstance(message, Answer):
            if not self._challenges.passes(header.node, header.boot_id, message.nonce, now):
                self._counts["stale_answer"] += 1
                return None
            return message.announce if self.is_true(message.announce, header.node, source) else None
        if isinstance(message, Leave):
            return None
        if isinstance(message, Challenge):
            self.answer(header.node, message.nonce, source, now)
        self.challenge(header.node, header.boot_id, source, now)
        return None

    def challenge(self, node: int, boot_id: bytes, source: DatagramSource, now: float) -> None:
        """Send a challenge to this boot id, unless one was just sent."""
        nonce = self._challenges.give(node, boot_id, now)
        if nonce is not None:
            self._counts["challenged"] += 1
            self._out.append(Send(source.address, source.port, Challenge(to=node, nonce=nonce)))

    def answer(self, node: int, nonce: bytes, source: DatagramSource, now: float) -> None:
        """Answer a challenge, subject to the rate limit."""
        if self._challenges.may_answer(now):
            answer = Answer(to=node, nonce=nonce, announce=self._speech.announcement(now))
            self._out.append(Send(source.address, source.port, answer))

    def is_true(self, announce: Announce, node: int, source: DatagramSource) -> bool:
        """Whether an announcement fits the address it came from and the number its sender uses."""
        if source.address not in announce.addresses:
            self._counts["wrong_source"] += 1
            return False
        if self._number_of(announce.addresses[0]) != node:
            self._counts["wrong_number"] += 1
            return False
        return True
