"""The host's end of one relay, including the input that the body has not read yet."""

import contextlib
import os
import socket
import termios
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from migrated.linux.queues import unread_bytes, unsent_bytes
from migrated.probe.fds import Descriptor
from migrated.relay.ends import Post, Sink, Source
from migrated.relay.messages import Data, InputWanted, PipeResized, TerminalInputUnread
from migrated.relay.peek_ahead import PeekedCopy
from migrated.relay.read_on_demand import AnnouncedInput, file_of_socket
from migrated.relay.reopen import read_back, reopen_nonblocking, resize, size_of
from migrated.relay.socket_ends import SocketSink, SocketSource, refuse_descriptors, unread_in
from migrated.relay.socket_pairs import JailSockets, copy_body_descriptor
from migrated.relay.termios import take_input
from migrated.wire.relay_spec import RelaySpec


@dataclass
class GuestRelay:
    """One relay in the guest shim.

    `body_fd`: the body's end, until it is handed over.  `identity`: CRIU's name for that end.
     `withheld`: unread input that was taken back from the body.  `is_filled`: whether the body's
    end holds input that cannot go back.  `size_bytes`: the capacity of a pipe as home last knew it.
    `is_client`: the body has made this connection on this host.
    """

    spec: RelaySpec
    body_fd: int
    identity: str
    source: Source | None = None
    sink: Sink | None = None
    withheld: bytes = b""
    is_filled: Callable[[], bool] | None = None
    peeked: PeekedCopy | None = None
    size_bytes: int = 0
    is_client: bool = False

    def connect(self, ours: socket.socket, sockets: JailSockets, post: Post) -> None:
        """Relay through `ours`, the peer of the body's socket.  The source starts paused."""
        refuse_descriptors(ours)
        is_gone = partial(sockets.is_gone, os.fstat(ours.fileno()).st_ino)
        self.source = SocketSource(self.spec.relay, ours.dup(), post, is_gone, paused=True)
        self.sink = SocketSink(self.spec.relay, ours, post, is_gone, sender=(os.getpid(), *self.spec.peer))

    def begin(self) -> None:
        """Before the body runs, restore the capacity, unread input and closed state of a pipe."""
        if self.spec.size_bytes and (end := self.sink or self.source) is not None:
            resize(end.fd, self.spec.size_bytes)
            self.size_bytes = size_of(end.fd)
        if self.sink is not None:
            if self.spec.ahead:
                self.sink.give(self.spec.ahead)
            if self.spec.is_over:
                self.sink.end()
        elif self.source is not None and self.spec.is_over:
            self.source.hang_up()

    def report_size(self, post: Post) -> None:
        """Tell home if the body has changed the capacity of its pipe."""
        end = self.sink or self.source
        if self.spec.kind == "pipe" and end is not None and end.fd >= 0 and size_of(end.fd) != self.size_bytes:
            self.size_bytes = size_of(end.fd)
            post(PipeResized(self.spec.relay, self.size_bytes))

    def awaited(self, sink: Sink | None) -> AnnouncedInput:
        """Describe how to detect that the body waits for input from this relay's `sink` (None: for a connection)."""

        def answer(count: int) -> InputWanted:
            return InputWanted(relay=self.spec.relay, count=count)

        if self.spec.is_socket:
            file = file_of_socket(int(self.identity.removeprefix("socket:[").removesuffix("]")))
            if sink is None:
                return AnnouncedInput(file, lambda: False, lambda: False, answer)
            return AnnouncedInput(file, lambda: unsent_bytes(sink.fd) > 0, lambda: sink.fd < 0, answer)
        assert sink is not None
        if self.spec.is_terminal:
            slave = os.fstat(self.body_fd)
            return AnnouncedInput(
                (slave.st_dev, slave.st_ino), lambda: False, lambda: sink.fd < 0, answer, is_terminal=True
            )
        status = os.fstat(sink.fd)
        return AnnouncedInput(
            (status.st_dev, status.st_ino), lambda: unread_bytes(sink.fd) > 0, lambda: sink.fd < 0, answer
        )

    def set_peeked(self, data: bytes) -> None:
        """Replace the copy of home's pipe contents that the body can read; b"" only withdraws it.  Raises OSError."""
        if self.peeked is not None:
            self.peeked.withdraw()
        self.peeked = PeekedCopy(self.sink, data) if data and self.sink is not None else None

    def return_shared_input(self, post: Post) -> None:
        """The tree has ended: give home back the unread input of a terminal or a shared pipe."""
        if self.spec.is_terminal:
            with contextlib.suppress(OSError, termios.error):  # it was hung up with the end of its session
                post(TerminalInputUnread(self.spec.relay, len(self.take_unread((), self.body_fd))))
        elif self.spec.is_lent and (left := read_back(self.body_fd)):
            post(Data(relay=self.spec.relay, data=left))

    def take_unread(self, pids: Iterable[int], slave: int) -> bytes:
        """Take back the input that the stopped processes have not read.  `slave`: their terminal."""
        if self.sink is None:
            return b""
        self.set_peeked(b"")
        waiting = self.sink.unwritten()
        if self.spec.is_socket:
            in_kernel = self._peek_socket(pids)
            self.withheld = waiting
            return in_kernel + waiting
        if not self.spec.is_terminal and self.sink.fd < 0:
            self._reopen_pipe(self.sink, pids)
        if self.sink.fd >= 0:
            self.withheld = (take_input(slave) if self.spec.is_terminal else read_back(self.sink.fd)) + waiting
            if not self.withheld:
                self.sink.end_again()
        return self.withheld

    def _is_at(self, entry: Descriptor) -> bool:
        return entry.target == self.identity

    def _peek_socket(self, pids: Iterable[int]) -> bytes:
        end = copy_body_descriptor(self._is_at, pids)
        if end is None:
            return b""
        with socket.socket(fileno=end) as sock:
            return unread_in(sock)

    def _reopen_pipe(self, sink: Sink, pids: Iterable[int]) -> None:
        """Reopen a pipe that was closed at end of input, because it may still hold unread data."""
        end = copy_body_descriptor(self._is_at, pids)
        if end is not None:
            sink.reopen(reopen_nonblocking(end, os.O_WRONLY))
            os.close(end)
