"""What each message on the link means for a recovery point.  A message that is not named here voids it."""

from __future__ import annotations

import enum
import signal
from typing import Final

from migrated.core.reasons.losing import WhyLost
from migrated.core.stop_state import STOPS
from migrated.relay.home_table import HomeRelays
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
from migrated.wire.link_messages import AckRequest
from migrated.wire.memory_messages import InspectMemory, StartRounds
from migrated.wire.messages import (
    BodyContinued,
    BodyStopped,
    Capture,
    DescendantGone,
    DescendantStopped,
    Finish,
    Go,
    LeaseGranted,
    Message,
    Resume,
    SendOn,
    Signal,
    WantPages,
    WatchSleep,
)
from migrated.wire.recall_messages import RecallDeclined
from omprotocol.reason import Reason

_CHANGING_DEPUTIES: Final = frozenset({*STOPS, signal.SIGCONT, signal.SIGKILL})
_FLOW_CONTROL: Final = frozenset({Taken, InputAvailable, InputWanted, InputPeeked, AckRequest})
_ORDERS: Final = frozenset(
    {Go, Capture, WantPages, InspectMemory, StartRounds, Resume, WatchSleep, RecallDeclined, Finish}
)


class Treatment(enum.Enum):
    """How a message is handled while the point stays valid."""

    PASS = enum.auto()
    HOLD = enum.auto()
    """Until the next point; a recovery drops it."""
    LOG = enum.auto()
    """A recovery supplies it again."""


def treatment_from_body(message: Message, relays: HomeRelays) -> Treatment | Reason:
    """How to handle a message from the host, or why it voids the point."""
    if _is_harmless(message):
        return Treatment.PASS
    match message:
        case Data() | EndOfInput() | Broken() if (relay := relays.find(message.relay)) is not None:
            if relay.is_terminal and isinstance(message, Data):
                return Treatment.PASS  # to hold it would stall progress displays
            if relay.descriptor.kind == "pipe" and (relay.outward or not isinstance(message, Data)):
                return Treatment.HOLD
            return WhyLost.VOID_SOCKET() if relay.is_socket else WhyLost.VOID_OUTPUT()
        case DescendantGone():
            return Treatment.HOLD
        case PeekedInputRead():
            return WhyLost.VOID_INPUT() if message.count else Treatment.PASS
        case DescendantStopped(stopped=False):
            return Treatment.PASS  # each descendant reports this on arrival
        case BodyStopped() | BodyContinued() | DescendantStopped():
            return WhyLost.VOID_STOP()
    return _unknown(message)


def treatment_to_body(message: Message, relays: HomeRelays) -> Treatment | Reason:
    """How to handle a message to the host, or why it voids the point."""
    if _is_harmless(message):
        return Treatment.PASS
    match message:
        case LeaseGranted() if not message.changes:
            return Treatment.PASS
        case Data() | EndOfInput() | Broken() if (relay := relays.find(message.relay)) is not None:
            if relay.descriptor.kind == "pipe" and not isinstance(message, Data):
                return Treatment.PASS  # a recovered job finds that out from the pipe itself
            if relay.descriptor.kind == "pipe" and not (relay.is_shared or relay.packets):
                return Treatment.LOG
            return WhyLost.VOID_SOCKET() if relay.is_socket else WhyLost.VOID_INPUT()
        case Signal():
            return WhyLost.VOID_STOP() if message.signo in _CHANGING_DEPUTIES else Treatment.LOG
        case SendOn():
            return WhyLost.VOID_MOVE()
    return _unknown(message)


def _is_harmless(message: Message) -> bool:
    """Whether it takes nothing from home, and changes nothing there."""
    return type(message) in _FLOW_CONTROL or type(message) in _ORDERS or not message.is_effect


def _unknown(message: Message) -> Reason:
    return WhyLost.VOID_EFFECT(what=type(message).__name__)
