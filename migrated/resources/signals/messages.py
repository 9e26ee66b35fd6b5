"""The messages for signals that a guest sends to processes at home.  Pure."""

from migrated.wire.messages import Delivery, Message


class SendSignal(Message, tag="SignalSent"):
    """Guest to home: `sender`, with these real and effective user IDs, has called kill(2) or sigqueue(3).

    `target` is as for kill(2), with 0 replaced by the negated process group.  `info` holds the 128 bytes of the siginfo
    for sigqueue(3).
    """

    is_observable = True
    number: int
    sender: int
    uids: tuple[int, int]
    target: int
    signo: int
    info: bytes = b""


class SignalResult(Message, tag="SignalAnswered"):
    """Home to guest: the result of request `number`, as an errno or 0."""

    delivery = Delivery.URGENT
    number: int
    error: int
