"""The interface for the balancer's data that rides on pulses and gossip; opaque bytes to membership.

Implementations must be quick and must not raise for any input.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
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

    def absorb(self, sender: int, payload: bytes, now: float) -> None:
        """Handle a payload that another node has just sent."""
        ...


class ExtendedPayload(ABC):
    """A `GossipPayload` that also has an extension: bytes beside the payload, which releases up to 0.2.0 ignore."""

    @abstractmethod
    def extension(self) -> bytes:
        """Return the extension of the payload that was encoded last, within the limits in `omdiscd.wire.messages`."""

    @abstractmethod
    def absorb(self, sender: int, payload: bytes, now: float, extension: bytes = b"") -> None:
        """Handle a payload that another node has just sent, with its extension."""


def extension_of(source: GossipPayload) -> bytes:
    """The extension of the payload that `source` encoded last; empty if it has none."""
    return source.extension() if isinstance(source, ExtendedPayload) else b""


def hand_over(receiver: GossipPayload, sender: int, payload: bytes, extension: bytes, now: float) -> None:
    """Give `receiver` a payload, and the extension if it takes one."""
    if isinstance(receiver, ExtendedPayload):
        receiver.absorb(sender, payload, now, extension)
    else:
        receiver.absorb(sender, payload, now)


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

    def absorb(self, sender: int, payload: bytes, now: float) -> None:
        """Ignore everything."""
