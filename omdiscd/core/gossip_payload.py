"""The interface for the balancer's data that rides on pulses and gossip; opaque bytes to membership.

Implementations must be quick and must not raise for any input.
"""

from typing import Protocol


class GossipPayload(Protocol):
    """Encodes and decodes one node's load gossip."""

    def encode_own(self, now: float) -> bytes:
        """Return this node's entry, at most 1300 bytes, for a pulse to all members."""
        ...

    def has_news(self) -> bool:
        """Whether this node's entry has changed enough to send it now. It is sent every other period anyway."""
        ...

    def encode_vector(self, now: float) -> bytes:
        """Return the newest entries, at most 1300 bytes; exchanged with one random member once a period."""
        ...

    def extension(self) -> bytes:
        """Return the bytes that go beside the payload encoded last, within the limits in `omdiscd.wire.messages`."""
        ...

    def absorb(self, sender: int, payload: bytes, now: float, extension: bytes = b"") -> None:
        """Handle a payload that another node has just sent, with its extension."""
        ...


class NoPayload:
    """The payload of a daemon without a balancer."""

    def encode_own(self, now: float) -> bytes:
        """Return an empty payload."""
        return b""

    def has_news(self) -> bool:
        """Return False."""
        return False

    def encode_vector(self, now: float) -> bytes:
        """Return an empty payload."""
        return b""

    def extension(self) -> bytes:
        """Return an empty extension."""
        return b""

    def absorb(self, sender: int, payload: bytes, now: float, extension: bytes = b"") -> None:
        """Ignore everything."""
