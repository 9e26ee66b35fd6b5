"""The messages of relays: bytes, flow control, ends, and input that processes at home may read too.  Pure."""

import enum

from migrated.linux.socket_options import Option
from migrated.wire.messages import Captured, Delivery, Message, Section


class InputAvailable(Message, tag="InputWaits"):
    """From home: input is available, and stays there until the body waits for it."""

    is_observable = True
    delivery = Delivery.STREAM
    relay: int


class InputWanted(Message, tag="InputWanted"):
    """From the host: a process waits to read up to `count` bytes.  `is_polling`: it may read fewer, or none.

    `has_handlers`: a signal can end its read before the data has arrived.
    """

    relay: int
    count: int
    is_polling: bool = False
    has_handlers: bool = False


class InputPeeked(Message, tag="InputShown"):
    """From home: a copy of the data in a shared pipe.  Empty `data` withdraws the previous copy."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int
    data: bytes = b""


class PeekedInputRead(Message, tag="ShownRead"):
    """From the host: the body has read `count` more bytes of the data from InputPeeked.

    `is_over`: none of that data is left on the host.
    """

    relay: int
    count: int
    is_over: bool


class TerminalInputUnread(Message, tag="KeysLeft"):
    """From the host: the body has ended without reading the last `count` bytes of terminal input.

    It is no effect, so that it passes the fence of a killed job.
    """

    is_effect = False
    relay: int
    count: int


class TerminalInputFlushed(Message, tag="KeysFlushed"):
    """From the host: the body has flushed its terminal input, as programs do before a password prompt."""

    relay: int


InputAnswer = InputWanted | PeekedInputRead | TerminalInputUnread | TerminalInputFlushed


class Data(Message, tag="Data"):
    """Data that a relay forwards, in either direction."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int
    data: bytes


class Taken(Message, tag="Taken"):
    """Acknowledges that `count` bytes of a relay were written, which opens the sender's window.

    A negative count narrows the window: that many bytes from before a move are still queued.
    """

    delivery = Delivery.STREAM
    relay: int
    count: int


class EndOfInput(Message, tag="EndOfInput"):
    """The source of a relay has reached end of file."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int


class Broken(Message, tag="Broken"):
    """The destination of a relay has no reader any more."""

    is_observable = True
    delivery = Delivery.STREAM
    relay: int


class Closed(Message, tag="Closed"):
    """The body has closed the socket of a relay.  A mere shutdown for writing is an EndOfInput."""

    is_observable = True
    relay: int


class PipeResized(Message, tag="PipeResized"):
    """From the host, before a move: the body has changed the capacity of this pipe."""

    relay: int
    size_bytes: int


class Confirmation(enum.IntEnum):
    """What home is to do with the body's earlier output before it answers."""

    PACKETS = 0
    """Give the real sockets the data that they accept, and acknowledge it."""
    WRITTEN = 1
    """Write the output of relays, unless it is held for a recovery point."""
    COMMON = 2
    """Write the held output too, if it is for a pipe in which other processes would notice the delay."""
    RELEASED = 3
    """Write all held output."""


class ConfirmOutput(Message, tag="ConfirmOutput"):
    """From the host: an action of the body waits for the OutputConfirmed with this number."""

    is_effect = False
    number: int
    wanted: Confirmation


class OutputConfirmed(Message, tag="OutputConfirmed"):
    """From home.  `is_stalled`: a reader does not take the output, and the real answer follows later."""

    is_effect = False
    delivery = Delivery.URGENT
    number: int
    is_stalled: bool = False


class ConfirmInput(Message, tag="ConfirmInput"):
    """From the host: send all input that is waiting.  A process is about to find the relays in `empty` so."""

    is_effect = False
    number: int
    empty: list[int]


class InputConfirmed(Message, tag="InputConfirmed"):
    """From home: all earlier input has been sent, except for the relays in `left`."""

    is_effect = False
    delivery = Delivery.STREAM
    number: int
    left: list[int]


class InputInDoubt(Message, tag="InputInDoubt"):
    """From home: the next message may announce input that has come since the confirmation with this number."""

    is_effect = False
    delivery = Delivery.URGENT
    number: int


class SocketOptions(Section):
    """The socket options of a tree that returns home, by each socket's link in /proc/PID/fd.

    Both the inet and the unix resource kind read this section.
    """

    carriers = (Captured,)
    options: dict[str, list[Option]] = {}
