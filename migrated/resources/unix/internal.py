"""Internal unix sockets in a restore in place: they are recreated at home with their unread data.

Reading their state changes nothing, because the tree may have to stay on its host.  A socket that cannot be recreated
is left out, and the tree then stays on its host.  Sources: unix(7), unix_stream_read_generic, unix_release_sock.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import hurried, run_in_deputy
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.netns import inside, open_current
from migrated.linux.procfs import innermost_id
from migrated.linux.queues import send_unread
from migrated.linux.socket_options import read_options, set_options
from migrated.probe.sockets.peek import peek_queue
from migrated.probe.sockets.state import copy_socket
from migrated.probe.sockets.unix_diag import ENDS_RECEIVING, ENDS_SENDING, UnixSocket
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import Tracee
from migrated.relay.home_end import socket_of
from migrated.resources.unix.details import connection_name, credentials_of
from migrated.resources.unix.empty_packets import renew_packets
from migrated.resources.unix.messages import InternalSocket, Peer
from migrated.resources.unix.original_pairs import SocketPair, reset_pair, take_original
from migrated.resources.unix.unreachable_names import UnreachableNames
from omprotocol.errors import MosixError

if TYPE_CHECKING:  # it imports both sides of a move, which the restart of a checkpoint would wait for
    from migrated.resources.unix.in_flight import PassingQueue

_ENDED = ENDS_RECEIVING | ENDS_SENDING


def read_sockets(
    files: Mapping[int, Iterable[OpenFile]],
    others: Container[str],
    known: Mapping[int, UnixSocket],
    passing: Mapping[str, PassingQueue] | None = None,
    peers: Mapping[str, Peer] | None = None,
) -> list[InternalSocket]:
    """The state of a stopped tree's internal sockets, except the links in `others`.

    `files`: by PID.  `known`: all sockets of its namespace, by inode.  `passing`: by link, the queues that hold
    descriptors.  `peers`: by link, the peers that the kernel reports wrongly.
    """
    holders = {file.inode: (pid, file) for pid, entries in files.items() for file in entries if file.kind == "socket"}
    found = []
    for inode, (pid, file) in holders.items():
        one = known.get(inode)
        if one is None or file.link in others or one.listens or file.flags & os.O_ASYNC:
            continue
        is_pending = one.is_connected and not one.peer and one.shutdown != _ENDED  # connected, but not accepted yet
        if (
            (is_pending and one.type != socket.SOCK_DGRAM)
            or (one.peer and one.peer not in holders)
            or (one.name and not one.is_connected)
        ):
            continue
        with contextlib.suppress(OSError), copy_socket(pid, file.fd) as sock:
            if one.peer and not renew_packets(sock, holders[one.peer][0], holders[one.peer][1].fd, known):
                continue
            if passing and file.link in passing:
                parts, passed = passing[file.link]
            else:
                (parts, has_descriptors), passed = peek_queue(sock) if one.is_connected else ([], False), {}
                if has_descriptors:
                    continue
            peer = holders[one.peer][1].link if one.peer else "" if one.is_connected else None
            options, name = read_options(sock), connection_name(sock)
            found.append(InternalSocket(file.link, peer, sock.type, parts, one.shutdown, options, name, passed))
            found[-1].peer_pid = peers[file.link][0] if peers and file.link in peers else _peer_pid(sock)
    return found


def _peer_pid(sock: socket.socket) -> int:
    with contextlib.suppress(OSError):  # it has none, or that has ended
        return innermost_id(credentials_of(sock)[0])
    return 0


class RecreatedSockets:
    """New sockets like the body's internal `sockets`, created as `user`.  Close them once the tree has them.

    `directory`: a private directory to create.  A pair that holds descriptors stays empty until `pass_descriptors`.
    `deputies`: by PID, those that can make a pair, so that SO_PEERCRED names the same process as before.
    `originals`: pairs to use if no deputy can.  These too change only in `pass_descriptors`.
    """

    def __init__(
        self,
        sockets: Iterable[InternalSocket],
        user: Credentials,
        directory: Path,
        deputies: Mapping[int, Deputy] | None = None,
        originals: Iterable[SocketPair] = (),
    ) -> None:
        self._deputies, self._originals = deputies or {}, list(originals)
        self._held = contextlib.ExitStack()
        self._names = UnreachableNames(directory)
        self._held.callback(self._names.close)
        self._sockets: dict[str, socket.socket] = {}
        self._unfilled: list[Callable[[Mapping[int, int]], None]] = []
        waiting = {one.link: one for one in sockets}
        while waiting:
            _, one = waiting.popitem()
            other = waiting.pop(one.peer, None) if one.peer else None
            if bool(one.peer) == (other is not None):
                with contextlib.suppress(OSError):
                    self._make_sockets(one, other, user)

    def __contains__(self, link: str) -> bool:
        return link in self._sockets

    def end_of(self, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for the body's socket `file`; None if that socket was not recreated."""
        if (sock := self._sockets.get(file.link)) is not None:
            os.set_blocking(sock.fileno(), not file.flags & os.O_NONBLOCK)
            return sock.fileno()
        return None

    def copy_of(self, link: str) -> socket.socket:
        """A duplicate of the socket that was recreated for `link`."""
        return socket_of(self._sockets[link].fileno())

    def pass_descriptors(self, fds: Mapping[int, int]) -> None:
        """Fill the remaining pairs.  `fds`: `OpenFile.fd` of a passed file -> our descriptor.  Raises OSError."""
        for fill in self._unfilled:
            fill(fds)

    def close(self) -> None:
        """Drop our own descriptors."""
        self._held.close()

    def _make_unconnected(self, one: InternalSocket, user: Credentials) -> None:
        with acting_as(user):
            sock = self._held.enter_context(socket.socket(socket.AF_UNIX, one.type))
        _set(sock, one)
        self._sockets[one.link] = sock

    def _make_sockets(self, one: InternalSocket, other: InternalSocket | None, user: Credentials) -> None:
        if one.peer is None:
            self._make_unconnected(one, user)
            return
        ends = [one] if other is None else [one, other]
        has_maker = one.peer_pid in self._deputies and one.peer_pid == ends[-1].peer_pid
        if original := None if has_maker else take_original(self._originals, ends):
            first, second = (self._held.enter_context(socket_of(end.fileno())) for end in original)
            self._unfilled.append(lambda _: reset_pair(original))
        else:
            names = one.name, other.name if other is not None else b""
            made = _pair(one.type, names, user, self._deputies.get(one.peer_pid))
            first, second = map(self._held.enter_context, made)
            for end, name in zip(made, names, strict=True):
                self._names.give(end, name)
        if original or one.passed or (other is not None and other.passed):
            self._unfilled.append(partial(_fill_pair, first, second, one, other))
        else:
            _fill_pair(first, second, one, other, {})
        self._sockets |= {one.link: first} if other is None else {one.link: first, other.link: second}


def _fill_pair(
    first: socket.socket,
    second: socket.socket,
    one: InternalSocket,
    other: InternalSocket | None,
    fds: Mapping[int, int],
) -> None:
    """Give `first` the state of `one`, and `second` that of `other`."""
    for sender, spec in ((second, one), (first, other)):
        if spec is not None:
            send_unread(sender, spec.parts, {at: [fds[file.fd] for file in files] for at, files in spec.passed.items()})
    _set(first, one)
    if other is None:
        second.close()
    else:
        _set(second, other)


def _pair(kind: int, names: tuple[bytes, bytes], user: Credentials, maker: Deputy | None) -> Sequence[socket.socket]:
    """A pair for `names`.  For an abstract name it gets a network namespace of its own, in which that is free."""
    with contextlib.ExitStack() as held:
        if any(name.startswith(b"\0") for name in names):
            held.callback(os.close, own := open_current())
            held.enter_context(inside(own))  # returns to this namespace
            os.unshare(os.CLONE_NEWNET)
        elif maker is not None:
            with contextlib.suppress(OSError, MosixError), hurried(maker.pid):  # it has ended, or has no room
                return run_in_deputy(maker.pid, maker, partial(_pair_of_deputy, kind, maker.stack))
        with acting_as(user):
            return socket.socketpair(socket.AF_UNIX, kind)


def _pair_of_deputy(kind: int, scratch: int, deputy: Tracee) -> list[socket.socket]:
    deputy.call(Call.SOCKETPAIR, socket.AF_UNIX, kind | socket.SOCK_CLOEXEC, 0, scratch)
    numbers = struct.unpack("ii", deputy.read(scratch, 8))
    try:
        return [copy_socket(deputy.tid, fd) for fd in numbers]
    finally:
        for fd in numbers:
            deputy.call(Call.CLOSE, fd)


def _set(sock: socket.socket, spec: InternalSocket) -> None:
    set_options(sock, spec.options)
    if spec.peer and spec.shutdown & ENDS_SENDING:
        sock.shutdown(socket.SHUT_WR)
    if spec.peer and spec.shutdown & ENDS_RECEIVING:
        sock.shutdown(socket.SHUT_RD)
