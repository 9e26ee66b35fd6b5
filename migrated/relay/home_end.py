"""One relay as home has it, and what is to be known of a socket behind one."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from migrated.linux.queues import unread_bytes
from migrated.probe.fds import Descriptor
from migrated.probe.pipe_peers import OtherEnds
from migrated.probe.relatives import only_waits_for
from migrated.probe.tree import PIPES
from migrated.relay.datagram_ends import name_if_addressed
from migrated.relay.ends import Post, Sink, Source, has_no_reader, hung_up, reading_end
from migrated.relay.packet_ends import PacketSource
from migrated.relay.packet_pipes import packets_in
from migrated.relay.peek_ahead import ShowingSource
from migrated.relay.read_on_demand import PartedSource, SharedSource, TokenSource
from migrated.relay.reopen import put_in_front, read_at_once, size_of
from migrated.wire.relay_spec import RelaySpec

_log = logging.getLogger(__name__)
_AHEAD_BYTES = 1 << 20
"""What a pipe holds at most, as /proc/sys/fs/pipe-max-size usually is."""
NEW_SOCKET = Descriptor(-1, "unix", "", 0, 0, 0, os.O_RDWR, 0, 0)
"""What a socket that began while the body was away is called."""
_PATH_BYTES = 107
"""The kernel takes one more than the socket module."""


@dataclass
class HomeRelay:
    """One description that stays at home; `front` was read here and not yet read by the body, `rest` was written by the
    body and finds no room here yet.

    `numbers`: the descriptors for it of each process of the family at home, by PID; `fd`: our copy, -1 once the body
    has closed its own; `packets`: each write is a packet; `is_shared`: others at home read it, too; `is_closed`: the
    body has closed a socket; `place`: where others call it, see RelaySpec; `address`: where datagrams go
    that tell their senders, a descriptor of a file, which is owned, or an abstract name.
    """

    number: int
    descriptor: Descriptor
    fd: int
    numbers: dict[int, list[int]] = field(default_factory=dict)
    packets: bool = False
    is_shared: bool = False
    front: bytes = b""
    rest: bytes = b""
    source: Source | None = None
    sink: Sink | None = None
    is_closed: bool = False
    listener: int = -1
    place: tuple[str, bytes] = ("", b"")
    address: int | bytes = b""
    _copied: bytes = b""
    _readers: set[int] = field(default_factory=set)
    _writers: set[int] = field(default_factory=set)

    def attach_sink(self, sink: Sink) -> None:
        """Write the body's output there, beginning with what found no room before the last move."""
        self.sink, rest, self.rest = sink, self.rest, b""
        if rest:
            sink.give(rest)

    def close(self) -> None:
        """Drop our copy of the description.  Idempotent."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1
        if isinstance(self.address, int):
            os.close(self.address)
            self.address = b""

    def know_pipe(self, others: OtherEnds) -> None:
        """Find out what kind of pipe or FIFO it is, which `others` at home have open."""
        descriptor = self.descriptor
        self.packets = any(flags & os.O_DIRECT for flags in (descriptor.flags, *(flags for _, flags in others)))
        # Who does not wait for its input cannot be seen wanting it.
        waits = descriptor.has_tokens or not (self.packets or descriptor.flags & os.O_NONBLOCK)
        self._readers = {pid for pid, flags in others if flags & os.O_ACCMODE != os.O_WRONLY}
        self._writers = {pid for pid, flags in others if flags & os.O_ACCMODE != os.O_RDONLY}
        # What is left in a FIFO is for whoever opens it next.
        self.is_shared = waits and (bool(self._readers) or descriptor.kind == "fifo")
        if self.inward and not (self.is_shared or self._readers or self.packets):
            self._copied = b"".join(packets_in(f"/proc/self/fd/{self.fd}")[1])[:_AHEAD_BYTES]

    def drop_copied(self) -> None:
        """The body runs: take out of the pipe what it has got a copy of.  Until then the original might go on."""
        copied, self._copied = self._copied, b""
        if copied:
            with contextlib.suppress(BlockingIOError):  # a stranger has opened the FIFO and was faster
                read_at_once(self.fd, len(copied))

    def goes_ahead(self, unread: bytes) -> bool:
        """Whether the next guest's node gets this, which the last has given back, before the body runs there."""
        return self.descriptor.kind in PIPES and len(unread) <= _AHEAD_BYTES

    def spec(self, key: str, unread: bytes) -> RelaySpec:
        """What the next guest's node must build; `unread`: as for `goes_ahead`."""
        spec = RelaySpec(self.number, key, self.descriptor.kind, self.inward, self.outward, self.packets, self.is_lent)
        if self.is_socket:
            spec.socket_type, spec.peer, spec.listens = type_of(self.fd), peer_of(self.fd), listens(self.fd)
            spec.directory, spec.name, spec.paths = self.place[0], self.name, self.paths
        elif self.goes_ahead(unread):
            spec.ahead, spec.is_over = unread + self._copied, self._is_over()
        if self.descriptor.kind in PIPES and self.fd >= 0:
            spec.size_bytes = size_of(self.fd)
        return spec

    def _is_over(self) -> bool:
        if self.fd < 0 or self.descriptor.kind != "pipe":  # a FIFO may get another peer meanwhile
            return False
        if self.inward:
            return hung_up(self.fd) and unread_bytes(self.fd) == len(self._copied)
        return has_no_reader(self.fd)

    def pipe_source(self, post: Post, call_home: Callable[[], None] | None) -> Source:
        """What reads the pipe or FIFO for the body, paused.  Raises OSError."""
        fd = reading_end(self.fd)
        if not self.is_shared:
            return (PacketSource if self.packets else Source)(self.number, fd, post, paused=True)
        if self.descriptor.fd < 0:  # opened while away: who else reads it is not known
            return SharedSource(self.number, fd, post, paused=True)
        if self.descriptor.has_tokens:
            return TokenSource(self.number, fd, post, paused=True)
        has_both_ends = self.descriptor.is_parted or (self.is_lent and self._readers <= self._writers)
        if has_both_ends and call_home is not None:
            return PartedSource(self.number, fd, post, call_home)
        return ShowingSource(self.number, fd, post, self._is_left_to_body)

    def _is_left_to_body(self) -> bool:
        return all(only_waits_for(pid, self.numbers) for pid in self._readers)

    def take_back(self, data: bytes) -> None:
        """The body has ended and not read this of what was lent to it."""
        try:
            put_in_front(self.fd, data)
        except OSError as error:  # the pipe is full and as large as it may be; the body's end must be told all the same
            _log.error("relay.input_lost", extra={"pipe": self.descriptor.target, "why": error.strerror})

    @property
    def is_lent(self) -> bool:
        """Whether it is a pipe of which others are to have what the body was given and does not read."""
        return self.is_shared and self.descriptor.kind == "pipe"

    @property
    def name(self) -> bytes:
        """By which others call a socket, as the body has bound it (see RelaySpec)."""
        if not self.is_socket:
            return b""
        return self.place[1] if listens(self.fd) else name_if_addressed(self.fd) and self.own_name

    @property
    def paths(self) -> tuple[bytes, bytes]:
        """Of the two ends of a connection (see RelaySpec), if the body can have them: with ".." it could not go on."""
        if not self.is_socket or type_of(self.fd) == socket.SOCK_DGRAM or listens(self.fd):
            return b"", b""
        with socket_of(self.fd) as sock:
            names = sock.getsockname(), sock.getpeername()
        paths = (os.fsencode(name) if isinstance(name, str) else b"" for name in names)
        own, peer = (b"" if b".." in path or len(path) > _PATH_BYTES else path for path in paths)
        return own, peer

    @property
    def own_name(self) -> bytes:
        """What the body calls a socket for datagrams.  Bound while it was away, that may have another name at home."""
        with socket_of(self.fd) as sock:
            return self.place[1] or os.fsencode(sock.getsockname())

    @property
    def key(self) -> str:
        """What the guest's node calls it in the images of the departure (see RelaySpec)."""
        if self.descriptor.kind != "fifo":
            return self.descriptor.key
        return next((f"{holder}/{numbers[0]}" for holder, numbers in self.numbers.items()), "")

    @property
    def is_terminal(self) -> bool:
        """Whether it is a terminal."""
        return self.descriptor.kind == "tty"

    @property
    def is_socket(self) -> bool:
        """Whether it is a unix socket."""
        return self.descriptor.kind == "unix"

    @property
    def is_waiting(self) -> bool:
        """Whether it is a call that the body has not accepted yet."""
        return self.listener >= 0 and self.source is None

    @property
    def is_finished(self) -> bool:
        """Nothing will come through any more: written to the end, or without a reader.  A socket may say and hear
        nothing any more and still be there.
        """
        ends = [end for end in (self.source, self.sink) if end is not None]
        return all(end.fd < 0 for end in ends) and (self.is_closed or not self.is_socket)

    @property
    def inward(self) -> bool:
        """Bytes flow from home to the body."""
        return self.is_terminal or self.descriptor.access != os.O_WRONLY

    @property
    def outward(self) -> bool:
        """Bytes flow from the body to home."""
        return self.is_terminal or self.descriptor.access != os.O_RDONLY


def socket_of(fd: int) -> socket.socket:
    """Another descriptor of ours for the same socket."""
    return socket.socket(fileno=os.dup(fd))


def type_of(fd: int) -> int:
    with socket_of(fd) as sock:
        return sock.type


def peer_of(fd: int) -> tuple[int, int]:
    """User and group of whoever made the other end."""
    with socket_of(fd) as sock:
        _, uid, gid = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        return uid, gid


def listens(fd: int) -> bool:
    with socket_of(fd) as sock:
        return bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
