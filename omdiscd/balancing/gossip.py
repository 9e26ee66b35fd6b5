"""The balancer's load vectors as the payload of the daemon's pulses and gossip."""

from collections.abc import Callable

import msgspec

from balancer.events import VectorReceived
from balancer.load_fields import encode_extension, with_extension
from balancer.node import BalancerCore
from balancer.vector import Aged, LoadEntry, VectorError, decode, encode
from omdiscd.wire.messages import EXTENDED_LIMIT_BYTES

MAX_BYTES = 1300
NEWS_LOAD = 0.25
"""A change of load, in processes, that is announced immediately."""
NEWS_MEMORY = 0.02
"""The same for free memory, as a fraction of the total."""


class LoadGossip:
    """A `GossipPayload` for a `BalancerCore`. `deliver` gets received vectors; `flags` are added to our entry."""

    def __init__(
        self, core: BalancerCore, deliver: Callable[[VectorReceived, float], None], flags: Callable[[], int]
    ) -> None:
        self._core = core
        self._deliver = deliver
        self._flags = flags
        self.refused = 0
        self._last_sent: LoadEntry | None = None
        self._extension = b""

    def encode_own(self, now: float) -> bytes:
        """Encode this node's entry, for a pulse to all members."""
        if self._core.gossip.entry is None or self._core.settings.quiet:
            return self._encode([])
        self._core.announcer.publish(now)
        entries = self._flagged(self._core.gossip.own_entry(now))
        self._last_sent = entries[0][0]
        return self._encode(entries)

    def has_news(self) -> bool:
        """Whether this node's state has changed enough to affect another node's decisions."""
        core, last_sent = self._core, self._last_sent
        if core.gossip.entry is None or last_sent is None:
            return core.gossip.entry is not None
        offer = core.offer()
        return (
            abs(offer.load - last_sent.load) >= NEWS_LOAD
            or abs(offer.mem_free - last_sent.mem_free) >= NEWS_MEMORY * offer.mem_total
            or (core.settings.speed, offer.cpus) != (last_sent.speed, last_sent.cpus)
            or core.gossip.entry.flags | self._flags() != last_sent.flags
            or core.gossip.entry.fields != last_sent.fields
        )

    def encode_vector(self, now: float) -> bytes:
        """Encode the newest entries, for gossip to one member."""
        if self._core.gossip.entry is None or self._core.settings.quiet:
            return self._encode([])
        self._core.announcer.publish(now)
        return self._encode(self._flagged(self._core.gossip.message(now)))

    def extension(self) -> bytes:
        """The named fields of the entries that were encoded last."""
        return self._extension

    def _encode(self, entries: list[Aged]) -> bytes:
        """The vector of as many entries as fit in a datagram with their extension; empty if there are none."""
        for count in range(len(entries), 0, -1):
            data = encode(self._core.node, entries[:count])
            self._extension = encode_extension(entries[:count])
            if len(data) <= min(MAX_BYTES, EXTENDED_LIMIT_BYTES - len(self._extension)):
                return data
        self._extension = b""
        return b""

    def _flagged(self, entries: list[Aged]) -> list[Aged]:
        """Add the daemon's flags to the first entry, which is this node's."""
        (own, age_s), *others = entries
        return [(msgspec.structs.replace(own, flags=own.flags | self._flags()), age_s), *others]

    def absorb(self, sender: int, payload: bytes, now: float, extension: bytes = b"") -> None:
        """Handle a received payload; a malformed one is counted and dropped."""
        if not payload:
            return
        try:
            message = decode(payload)
        except VectorError:
            self.refused += 1
            return
        self._deliver(VectorReceived(sender, with_extension(message.entries, extension)), now)
