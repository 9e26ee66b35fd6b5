"""What the messages of pipes, terminals and sockets mean for a recovery point.

Both functions return how to handle a message, why it voids the point, or None if they have no rule for it.
"""

from collections.abc import Callable
from typing import Final

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.treatment import Treatment
from migrated.relay.home_end import HomeRelay
from migrated.relay.messages import (
    Broken,
    Data,
    EndOfInput,
    InputAvailable,
    InputPeeked,
    InputWanted,
    PeekedInputRead,
    Taken,
)
from migrated.wire.messages import Message
from omprotocol.reason import Reason

_FLOW_CONTROL: Final = frozenset({Taken, InputAvailable, InputWanted, InputPeeked})


def from_body(message: Message, find: Callable[[int], HomeRelay | None]) -> Treatment | Reason | None:
    """For a message from the host.  `find` returns the relay with a number."""
    match message:
        case Data() | EndOfInput() | Broken() if (relay := find(message.relay)) is not None:
            if relay.is_terminal and isinstance(message, Data):
                return Treatment.HOLD if relay.is_captured else Treatment.PASS  # holding stalls progress displays
            if relay.descriptor.kind == "pipe" and (relay.outward or not isinstance(message, Data)):
                return Treatment.HOLD
            return WhyLost.VOID_SOCKET() if relay.is_socket else WhyLost.VOID_OUTPUT()
        case PeekedInputRead():
            return WhyLost.VOID_INPUT() if message.count else Treatment.PASS
    return Treatment.PASS if type(message) in _FLOW_CONTROL else None


def to_body(message: Message, find: Callable[[int], HomeRelay | None]) -> Treatment | Reason | None:
    """For a message to the host."""
    match message:
        case Data() | EndOfInput() | Broken() if (relay := find(message.relay)) is not None:
            if relay.descriptor.kind == "pipe" and not isinstance(message, Data):
                return Treatment.PASS  # a recovered job finds that out from the pipe itself
            if relay.descriptor.kind == "pipe" and not (relay.is_shared or relay.packets):
                return Treatment.LOG
            return WhyLost.VOID_SOCKET() if relay.is_socket else WhyLost.VOID_INPUT()
    return Treatment.PASS if type(message) in _FLOW_CONTROL else None
