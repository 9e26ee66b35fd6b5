"""The messages of relays: bytes, flow control, ends, and input that processes at home may read too.  Pure."""

from __future__ import annotations

from migrated.linux.socket_options import Option
from migrated.wire.messages import Captured, Delivery, Message, Section


class InputWaits(Message, tag="InputWaits"):
    """Home: there is something, which is not taken before it is wanted."""

    delivery = Delivery.STREAM
    relay: int


class InputWanted(Message, tag="InputWanted"):
    """The guest: somebody waits for so many bytes."""

    relay: int
    count: int


class InputShown(Message, tag="InputShown"):
    """Home: a copy of what lies in a pipe; without `data`, the last one holds no longer."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int
    data: bytes = b""


class ShownRead(Message, tag="ShownRead"):
    """The guest: the body has read so many more bytes of the copy; `is_over`: it has nothing of that any more."""

    relay: int
    count: int
    is_over: bool


class KeysLeft(Message, tag="KeysLeft"):
    """The guest: the body has ended, and not read the last `count` bytes that its terminal has taken."""

    relay: int
    count: int


class KeysFlushed(Message, tag="KeysFlushed"):
    """The guest: the body has thrown away what was typed so far, as before it asks for a password."""

    relay: int


InputAnswer = InputWanted | ShownRead | KeysLeft | KeysFlushed


class Data(Message, tag="Data"):
    """Bytes of a relay, either way."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int
    data: bytes


class Taken(Message, tag="Taken"):
    """So many bytes of a relay were written to their destination: the sender may read on.

    A negative count: so many of another sender's are still to be written before its own.
    """

    delivery = Delivery.STREAM
    relay: int
    count: int


class EndOfInput(Message, tag="EndOfInput"):
    """The source of a relay is at its end."""

    delivery = Delivery.STREAM
    is_observable = True
    relay: int


class Broken(Message, tag="Broken"):
    """The destination of a relay has no reader any more."""

    delivery = Delivery.STREAM
    relay: int


class Closed(Message, tag="Closed"):
    """The body has closed the socket of a relay, which is more than to say that it has said all (EndOfInput)."""

    relay: int


class PipeResized(Message, tag="PipeResized"):
    """The guest, before a move: the body has set the size of this pipe or FIFO."""

    relay: int
    size_bytes: int


class SocketOptions(Section):
    """The options of all of a returning tree's sockets, by link.  Both kinds of socket read it."""

    carriers = (Captured,)
    options: dict[str, list[Option]] = {}
