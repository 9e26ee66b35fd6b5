"""Keeps what happens later at home from overtaking a body's input.  Runs in the home shim; see docs/dev/order.md.

An *input* is the source of a relayed pipe or unix connection.  They are read in the order in which they became
readable.  Once the host has had them confirmed, it is told before any message that could announce further input.
"""

import contextlib
import itertools
import select
from collections.abc import Iterable, Iterator
from typing import Protocol

from migrated.mfs.protocol.input_doubts import PendingInput
from migrated.relay.messages import InputInDoubt
from migrated.wire.messages import Message


class Input(Protocol):
    relay: int
    fd: int

    def catch_up(self) -> bool:
        """Send or announce what is waiting, as far as the window allows.  Returns whether something is left."""


class InputOrder:
    """The inputs of one body."""

    def __init__(self) -> None:
        self._epoll: select.epoll | None = None
        self._inputs: dict[int, Input] = {}
        self._left: set[int] = set()
        """The descriptors of which the host knows that input is left.  They are not in the epoll set."""
        self._reading: Input | None = None
        self._server: PendingInput | None = None
        """Set from the first confirmation on."""
        self._has_read = False
        self._confirmed: int | None = None
        """The number of the last confirmation, until a message has put it in doubt."""

    def __contains__(self, source: Input) -> bool:
        return source.fd in self._inputs

    def watch(self, source: Input) -> None:
        """Add an input."""
        self._inputs[source.fd] = source
        self._unread.register(source.fd, select.EPOLLIN)

    def unwatch(self, source: Input) -> None:
        """Remove an input that has ended.  Idempotent."""
        if self._inputs.pop(source.fd, None) is not None:
            self._note_read(has_read=True)
            if source.fd not in self._left:
                self._unread.unregister(source.fd)
            self._left.discard(source.fd)

    def close(self) -> None:
        """The body has left its host, and all inputs are closed."""
        self._end_watch()
        if self._epoll is not None:
            self._epoll.close()
            self._epoll = None

    @contextlib.contextmanager
    def reading(self, source: Input) -> Iterator[None]:
        """The context of each read.  It begins with the inputs that became readable earlier."""
        self._note_read(has_read=True)
        outer, self._reading = self._reading, source
        try:
            if outer is None and len(self._inputs) > 1:
                for earlier in itertools.takewhile(lambda one: one is not source, self._ready()):
                    earlier.catch_up()
            yield
            if len(self._inputs) > 1:
                self._ready()  # an input that has just been emptied gives up its place
        finally:
            self._reading = outer

    def updates(self) -> Iterable[Message]:
        """For `MessageLink.updates`.  The data of an input announces no later data of the same input."""
        if self._confirmed is None or all(one is self._reading for one in self._ready()):
            return ()
        number, self._confirmed = self._confirmed, None
        return (InputInDoubt(number),)

    def confirm(self, number: int, server: PendingInput) -> list[int]:
        """Send all input that is waiting, and watch for more.  Returns the relays for which some is left."""
        self._end_watch()
        server.unread.register(self._unread, select.EPOLLIN)
        server.confirms()
        for source in list(self._inputs.values()):
            self._leave(source, is_left=source.catch_up())
        self._server, self._confirmed = server, number
        return [self._inputs[fd].relay for fd in self._left]

    def _leave(self, source: Input, *, is_left: bool) -> None:
        if source.fd not in self._inputs or is_left == (source.fd in self._left):
            return
        if is_left:
            self._left.add(source.fd)
            self._unread.unregister(source.fd)
        else:
            self._left.remove(source.fd)
            self._unread.register(source.fd, select.EPOLLIN)

    @property
    def _unread(self) -> select.epoll:
        if self._epoll is None:
            self._epoll = select.epoll()
        return self._epoll

    def _ready(self) -> list[Input]:
        """epoll(7) lists descriptors in the order in which they became ready."""
        return [self._inputs[fd] for fd, _ in self._unread.poll(0)]

    def _note_read(self, *, has_read: bool) -> None:
        if self._server is not None and has_read != self._has_read:
            self._has_read = has_read
            self._server.count_unconfirmed(1 if has_read else -1)

    def _end_watch(self) -> None:
        if self._server is not None:
            self._note_read(has_read=False)
            if not self._server.unread.closed:
                self._server.unread.unregister(self._unread)
            self._server, self._confirmed = None, None
