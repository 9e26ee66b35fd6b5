"""What each message on the link means for a recovery point.

An effect voids the point unless it is named here or in migrated/relay/treatments.py.
"""

import signal
from typing import Final

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.treatment import Treatment
from migrated.core.stop_state import STOPS
from migrated.relay.home_table import HomeRelays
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
from migrated.wire.recall_messages import AwaitRecall, RecallDeclined
from omprotocol.reason import Reason

_CHANGING_DEPUTIES: Final = frozenset({*STOPS, signal.SIGCONT, signal.SIGKILL})
_ORDERS: Final = frozenset(
    {AckRequest, Go, Capture, WantPages, InspectMemory, StartRounds, Resume, WatchSleep, Finish}
    | {RecallDeclined, AwaitRecall}
)


def treatment_from_body(message: Message, relays: HomeRelays) -> Treatment | Reason:
    """How to handle a message from the host, or why it voids the point."""
    if _is_harmless(message):
        return Treatment.PASS
    match message:
        case DescendantGone():
            return Treatment.HOLD
        case DescendantStopped(stopped=False):
            return Treatment.PASS  # each descendant reports this on arrival
        case BodyStopped() | BodyContinued() | DescendantStopped():
            return WhyLost.VOID_STOP()
    return relays.treatment_from_body(message) or _unknown(message)


def treatment_to_body(message: Message, relays: HomeRelays) -> Treatment | Reason:
    """How to handle a message to the host, or why it voids the point."""
    if _is_harmless(message):
        return Treatment.PASS
    match message:
        case LeaseGranted() if not message.changes:
            return Treatment.PASS
        case Signal():
            return WhyLost.VOID_STOP() if message.signo in _CHANGING_DEPUTIES else Treatment.LOG
        case SendOn():
            return WhyLost.VOID_MOVE()
    return relays.treatment_to_body(message) or _unknown(message)


def _is_harmless(message: Message) -> bool:
    return type(message) in _ORDERS or message.is_harmless


def _unknown(message: Message) -> Reason:
    return WhyLost.VOID_EFFECT(what="an exchange with its home node", message=type(message).__name__)
