"""Home's end of one relay, and helpers that query a relayed socket."""

import contextlib
import logging
import os
import socket
from dataclasses import dataclass, field

from migrated.linux.credentials import peer_ids
from migrated.linux.queues import unread_bytes
from migrated.probe.fds import Descriptor
from migrated.probe.pipe_peers import OtherEnds
from migrated.probe.relatives import only_waits_for
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.relay.ends import Post, Sink, Source, has_no_reader, hung_up
from migrated.relay.packet_ends import PacketSource
from migrated.relay.packet_pipes import packets_in
from migrated.relay.peek_ahead import PeekAheadSource
from migrated.relay.read_on_demand import TokenSource
from migrated.relay.reopen import put_in_front, read_nonblocking, reopen_nonblocking, size_of
from migrated.wire.relay_spec import RelaySpec

_log = logging.getLogger(__name__)
_AHEAD_BYTES = 1 << 20
"""The largest capacity of a pipe, by the default of /proc/sys/fs/pipe-max-size."""
NEW_SOCKET = Descriptor(-1, "unix", "", 0, 0, 0, os.O_RDWR, 0, 0)
"""The placeholder descriptor of a socket that was created while the process was away."""
_PATH_BYTES = 107
"""The longest socket path that the socket module accepts; the kernel accepts one byte more."""


@dataclass
class HomeRelay:
    """One open file description that stays at home and is relayed.

    `fd`: the shim's copy, -1 once the body has closed its own.  `numbers`: its descriptors in the tree at home, by PID.
    `packets`: each write is a packet.  `is_shared`: other processes at home also read it.  `front`: input that was read
    here but not yet by the body.  `rest`: output of the body that could not be written yet.

    For a terminal, `is_captured`: it is neither the job's controlling terminal nor its standard error.  A launcher then
    collects the output from it as from a pipe, so it must get no notice and no line twice.

    For sockets, `is_closed`: the body has closed it.  `listener`: the relay at which it has yet to be accepted.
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
    is_captured: bool = field(default=False, init=False)
    _copied: bytes = b""
    _readers: set[int] = field(default_factory=set)

    def attach_sink(self, sink: Sink) -> None:
        """Send the body's output to `sink`, starting with what could not be written before the last move."""
        self.sink, rest, self.rest = sink, self.rest, b""
        if rest:
            sink.give(rest)

    def close(self) -> None:
        """Drop our copy of the description.  Idempotent."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def inspect_pipe(self, others: OtherEnds) -> None:
        """Work out how to relay this pipe.  `others`: the processes outside the tree that have it open."""
        descriptor = self.descriptor
        self.packets = any(flags & os.O_DIRECT for flags in (descriptor.flags, *(flags for _, flags in others)))
        # Reading on demand needs a reader that blocks; a non-blocking one cannot be seen to wait.
        waits = descriptor.has_tokens or not (self.packets or descriptor.flags & os.O_NONBLOCK)
        self._readers = {pid for pid, flags in others if flags & os.O_ACCMODE != os.O_WRONLY}
        self.is_shared = waits and bool(self._readers)
        if self.inward and not (self.is_shared or self._readers or self.packets):
            self._copied = b"".join(packets_in(f"/proc/self/fd/{self.fd}")[1])[:_AHEAD_BYTES]

    @property
    def copied(self) -> bytes:
        """The input that has gone to the host in the RelaySpec, and that `drop_copied` will remove from the pipe."""
        return self._copied

    def drop_copied(self) -> None:
        """Once the body runs, remove from the pipe the bytes that were copied into the RelaySpec.

        They stay in the pipe until then, because the process at home needs them if the move fails.
        """
        copied, self._copied = self._copied, b""
        if copied:
            with contextlib.suppress(BlockingIOError):  # another process opened it in /proc and read them first
                read_nonblocking(self.fd, len(copied))

    def fits_in_spec(self, unread: bytes) -> bool:
        """Whether `unread`, the input that the previous host returned, can go to the next host inside the RelaySpec."""
        return self.descriptor.kind == "pipe" and len(unread) <= _AHEAD_BYTES

    def spec(self, key: str, unread: bytes) -> RelaySpec:
        """Describe this relay for the next host.  `unread`: the input that the last host returned."""
        spec = RelaySpec(self.number, key, self.descriptor.kind, self.inward, self.outward, self.packets, self.is_lent)
        spec.is_looped = self.descriptor.is_parted and self.inward and not self.descriptor.has_tokens
        if self.is_socket:
            spec.socket_type, spec.peer, spec.listens = type_of(self.fd), peer_of(self.fd), listens(self.fd)
            spec.name, spec.paths = self.own_name if spec.listens else b"", self.paths
            spec.is_shared = self.is_shared and not spec.listens
            own, peer = spec.abstract = self._abstract_names()
            # Only a listener's name can belong to several sockets.
            spec.is_accepted = bool(own) and (not peer or sum(one.name == own for one in unix_sockets().values()) > 1)
        elif self.fits_in_spec(unread):
            spec.ahead, spec.is_over = unread + self._copied, self._is_over()
        if self.descriptor.kind == "pipe" and self.fd >= 0:
            spec.size_bytes = size_of(self.fd)
        return spec

    def _is_over(self) -> bool:
        if self.fd < 0:
            return False
        if self.inward:
            return hung_up(self.fd) and unread_bytes(self.fd) == len(self._copied)
        return has_no_reader(self.fd)

    def pipe_source(self, post: Post) -> Source:
        """Create the paused source that reads this pipe for the body.  Raises OSError."""
        fd = reopen_nonblocking(self.fd, os.O_RDONLY)
        if not self.is_shared:
            return (PacketSource if self.packets else Source)(self.number, fd, post, paused=True)
        if self.descriptor.has_tokens:
            return TokenSource(self.number, fd, post, paused=True)
        return PeekAheadSource(self.number, fd, post, self._is_body_sole_reader)

    def _is_body_sole_reader(self) -> bool:
        return all(only_waits_for(pid, self.numbers) for pid in self._readers)

    @property
    def would_take_others_input(self) -> bool:
        """Whether this pipe cannot be read on demand, although another process has it open for reading."""
        is_at_end = self.has_no_writer and not unread_bytes(self.fd)
        return self.inward and bool(self._readers) and not (self.is_shared or is_at_end)

    @property
    def must_not_read_ahead(self) -> bool:
        """Whether other processes may want what a polling body would leave."""
        if not self.is_shared or self.fd < 0 or self.descriptor.has_tokens:
            return False
        return self.is_socket or (self.is_lent and not self._is_body_sole_reader())

    def take_back(self, data: bytes) -> None:
        """Put input that the body has not read back into the pipe."""
        try:
            put_in_front(self.fd, data)
        except OSError as error:  # the pipe is full and cannot grow; the body's exit must still be reported
            _log.error("relay.input_lost", extra={"pipe": self.descriptor.target, "why": error.strerror})

    @property
    def has_no_writer(self) -> bool:
        """Whether it is the read end of a pipe whose writers have all closed it."""
        return self.descriptor.kind == "pipe" and self.fd >= 0 and hung_up(self.fd)

    @property
    def has_other_readers(self) -> bool:
        """Whether it is read on demand, for the sake of processes that had it open when the tree left."""
        return self.is_shared and bool(self._readers)

    @property
    def may_have_waiting_writer(self) -> bool:
        """Whether a writer may be waiting for room in the pipe.  Its data would overtake that of `take_back`."""
        return not hung_up(self.fd) and unread_bytes(self.fd) > size_of(self.fd) // 2

    @property
    def is_lent(self) -> bool:
        """Whether it is a shared pipe, whose other readers must get back any input that the body does not read."""
        return self.is_shared and self.descriptor.kind == "pipe"

    @property
    def paths(self) -> tuple[bytes, bytes]:
        """The local and peer paths of a connection (see RelaySpec).

        A path that is too long is left out, and so is one with "..", which would prevent a further move.
        """
        paths = (b"" if name.startswith(b"\0") else name for name in self._names())
        own, peer = (b"" if b".." in path or len(path) > _PATH_BYTES else path for path in paths)
        return own, peer

    def _abstract_names(self) -> tuple[bytes, bytes]:
        own, peer = (name if name.startswith(b"\0") else b"" for name in self._names())
        return own, peer

    def _names(self) -> tuple[bytes, bytes]:
        if self.is_socket:
            with contextlib.suppress(OSError), socket_of(self.fd) as sock:  # it is not connected
                return self.own_name, os.fsencode(sock.getpeername())
        return b"", b""

    @property
    def own_name(self) -> bytes:
        """The name to which a socket is bound."""
        with socket_of(self.fd) as sock:
            return os.fsencode(sock.getsockname())

    @property
    def key(self) -> str:
        """The name of the relayed file in the CRIU images dumped at home (see RelaySpec)."""
        return self.descriptor.key

    @property
    def is_terminal(self) -> bool:
        """Whether it is a terminal."""
        return self.descriptor.kind == "tty"

    @property
    def is_socket(self) -> bool:
        """Whether it is a unix socket."""
        return self.descriptor.kind == "unix"

    @property
    def is_listener(self) -> bool:
        """Whether it is a listening socket."""
        return self.is_socket and self.fd >= 0 and listens(self.fd)

    @property
    def is_waiting(self) -> bool:
        """Whether it is a connection that the body has not accepted yet."""
        return self.listener >= 0 and self.source is None

    @property
    def is_finished(self) -> bool:
        """Whether no more data can pass in either direction.

        A socket must also have been closed by the body, because it can stay open after a shutdown.
        """
        ends = [end for end in (self.source, self.sink) if end is not None]
        return all(end.fd < 0 for end in ends) and (self.is_closed or not self.is_socket)

    @property
    def inward(self) -> bool:
        """Whether data flows from home to the body."""
        return self.is_terminal or self.descriptor.access != os.O_WRONLY

    @property
    def outward(self) -> bool:
        """Whether data flows from the body to home."""
        return self.is_terminal or self.descriptor.access != os.O_RDONLY


def socket_of(fd: int) -> socket.socket:
    """A socket object for a duplicate of `fd`.  Unlike `socket.dup`, it leaves O_NONBLOCK as it is."""
    return socket.socket(fileno=os.dup(fd))


def type_of(fd: int) -> int:
    with socket_of(fd) as sock:
        return sock.type


def peer_of(fd: int) -> tuple[int, int]:
    """The user and group of the process that created the socket's peer."""
    with socket_of(fd) as sock:
        return peer_ids(sock)[1:]


def listens(fd: int) -> bool:
    with socket_of(fd) as sock:
        return bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
