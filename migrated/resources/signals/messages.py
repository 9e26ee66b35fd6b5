"""What the two shims say about signals that the body, or one of its family, sends or is to get."""

from __future__ import annotations

from migrated.wire.messages import Delivery, Message


class SignalSent(Message, tag="SignalSent"):
    """The guest: `sender`, with these real and effective user ids, waits in kill(2), or with `info` in sigqueue(3).

    `target`: as for kill(2), but its own group by its number instead of 0; `info`: the 128 bytes of a siginfo.
    """

    is_observable = True
    number: int
    sender: int
    uids: tuple[int, int]
    target: int
    signo: int
    info: bytes = b""


class SignalAnswered(Message, tag="SignalAnswered"):
    """Home: it was sent (`error` 0), or why not, as an errno."""

    delivery = Delivery.URGENT
    number: int
    error: int
