"""What the two ends of a link say to each other about the link itself.  A peer of protocol 1 gets none of it.  Pure."""

from __future__ import annotations

import msgspec


class Received(msgspec.Struct, tag="Received", tag_field="t"):
    """So many messages have arrived since the link began.  Hello, Received and Goodbye are not counted."""

    count: int


class AckRequest(msgspec.Struct, tag="AckRequest", tag_field="t"):
    """Answer with Received."""


class Goodbye(msgspec.Struct, tag="Goodbye", tag_field="t"):
    """The link ends on purpose: do not wait for another connection."""


LinkMessage = Received | AckRequest | Goodbye
