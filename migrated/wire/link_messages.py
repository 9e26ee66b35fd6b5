"""Messages that manage the link itself.  They are never sent to a peer of protocol 1.  Pure."""

from migrated.wire.messages import Message


class Received(Message, tag="Received"):
    """Acknowledges `count` messages since the link began.  Hello, Received and Goodbye are not counted."""

    count: int


class AckRequest(Message, tag="AckRequest"):
    """Asks the peer to answer with Received."""


class Goodbye(Message, tag="Goodbye"):
    """The link ends on purpose: do not wait for another connection."""
