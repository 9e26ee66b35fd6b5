"""What the two ends of a link say to each other about the link itself.  A peer of protocol 1 gets none of it.  Pure."""

from __future__ import annotations

from migrated.wire.messages import Message


class Received(Message, tag="Received"):
    """So many messages have arrived since the link began.  Hello, Received and Goodbye are not counted."""

    count: int


class AckRequest(Message, tag="AckRequest"):
    """Answer with Received."""


class Goodbye(Message, tag="Goodbye"):
    """The link ends on purpose: do not wait for another connection."""
