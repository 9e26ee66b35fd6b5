"""Descriptors that wait in the internal sockets of a returning tree.

The guest shim peeks at them.  If a process of the tree has the same open file, home sends a copy of that process's
descriptor.  What is only in flight is recreated or reopened like the tree's other descriptors.  Where that would not
work, the tree comes home before it sends the descriptor (`can_return_in_flight`).
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import select
import socket
from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from migrated.inplace.restore_event_fds import create_like
from migrated.linux.cached_stat import stat_cached
from migrated.linux.credentials import acting_as
from migrated.linux.procfs import fdinfo_field, fdinfo_lines
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fd_kinds import kind_of, reported_kind
from migrated.probe.fds import COUNTER, SIGNALS, open_flags
from migrated.probe.paths import read_own_links
from migrated.probe.sockets.peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.sockets.state import copy_socket, polled
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS, details_of, is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.relay.ancillary import RIGHTS_BYTES, close_all, descriptors_in
from migrated.resources.interface.guest_side import Departure
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return

_PEEK = socket.MSG_PEEK | socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC
_UNMAPPED = 1
_WITH_PLAIN_STATE = (COUNTER, SIGNALS, "anon_inode:[pidfd]")
"""The event descriptors that the shim can create without the help of a deputy."""


class PassingQueue(NamedTuple):
    """The contents of a socket that holds descriptors; see InternalSocket."""

    parts: list[bytes]
    passed: dict[int, list[OpenFile]]


def read_passing_queues(
    departure: Departure, relayed: Container[str], copies: contextlib.ExitStack
) -> dict[str, PassingQueue]:
    """The queues with descriptors, by link.  Adds to `departure.unheld`, which `copies` closes.  Raises OSError."""
    queues: dict[str, PassingQueue] = {}
    holders = [(pid, file) for pid, files in departure.files.items() for file in files]
    for pid, file in holders:  # a socket in flight may hold descriptors itself
        is_new = file.kind == "socket" and file.link not in relayed and file.link not in queues
        if is_new and (count := int(fdinfo_field(pid, file.fd, "scm_fds") or 0)):
            queue, known = PassingQueue([], {}), len(departure.unheld)
            with copy_socket(pid, file.fd) as sock:
                for data, fds in _messages(sock, copies):
                    if fds:
                        queue.passed[len(queue.parts)] = [describe_copy(fd, departure) for fd in fds]
                    queue.parts.append(data)
            holders.extend((os.getpid(), one) for one in departure.unheld[known:])
            if sum(map(len, queue.passed.values())) == count:
                queues[file.link] = queue
    return queues


def can_return_in_flight(tid: int, fd: int, relayed_pipes: Container[str], locked_inodes: Container[int]) -> bool:
    """Whether home could restore this descriptor of a thread, should it be open only in flight.  Does not block.

    A relayed pipe, or a lock from before the move, is restored from a deputy that has it.  The last of those may exit.
    """
    path = f"/proc/{tid}/fd/{fd}"
    try:
        link, status, root = os.readlink(path), stat_cached(path), stat_cached(f"/proc/{tid}/root")
        if open_flags(tid, fd) & os.O_PATH or link in relayed_pipes or status.st_ino in locked_inodes:
            return False
    except OSError:
        return True  # it is not open, so the call fails
    kind = kind_of(link, status)
    if kind in ("file", "deleted"):
        return link.startswith("/memfd:") or status.st_dev == root.st_dev
    return kind in ("pipe", "socket", "null") or link in _WITH_PLAIN_STATE


def describe_copy(fd: int, departure: Departure) -> OpenFile:
    """Describe the shim's descriptor `fd`.  If the tree has no such open file, it joins `departure.unheld`."""
    status, (link,) = os.fstat(fd), read_own_links(departure.pids[0], [f"../{os.getpid()}/fd/{fd}"])
    file = OpenFile(fd, link, reported_kind(link, status), fcntl.fcntl(fd, fcntl.F_GETFL), 0, fd, [], status.st_ino)
    for pid, state in (departure.states or {}).items():
        for one in state.files:
            if one.inode == file.inode and is_same_open_file((pid, one.fd), (os.getpid(), fd)):
                file.shared = state.pid, one.fd
                return file
    for one in departure.unheld:
        if one.inode == file.inode and is_same_open_file((os.getpid(), one.fd), (os.getpid(), fd)):
            return one
    file.details = details_of(os.getpid(), fd, link, fdinfo_lines(os.getpid(), fd))
    if file.kind == "file" and not file.flags & os.O_PATH:
        file.offset = os.lseek(fd, 0, os.SEEK_CUR)
    departure.unheld.append(file)
    return file


def recreate(file: OpenFile, back: Return, tree: Sequence[ProcessReturn], home: Home) -> int | None:
    """At home: a new descriptor for a file that is only in flight; None if that is impossible.  Raises OSError."""
    if file.link in _WITH_PLAIN_STATE:
        return create_like(file)
    if (locked := back.locked_in_flight.get(file.fd)) is not None:
        os.lseek(locked, file.offset, os.SEEK_SET)
        fcntl.fcntl(locked, fcntl.F_SETFL, file.flags)
        return os.dup(locked)
    for process in tree if file.kind == "pipe" else ():
        if file.link in process.kept:
            return copy_descriptor(process.state.pid, process.kept[file.link])
    if (fd := back.replacement(tree[0], replace(file, fd=-file.fd, twin=-file.fd))) is not None:
        return os.dup(fd)
    with contextlib.suppress(OSError), acting_as(home.user):
        if file.kind == "device" or (file.kind == "file" and os.lstat(file.link).st_ino == file.inode):
            return _open_like(file, file.link)
    return None


def _open_like(file: OpenFile, path: str) -> int:
    fd = os.open(path, file.flags & ~PATH_ONLY_FLAGS)
    if file.offset:
        os.lseek(fd, file.offset, os.SEEK_SET)
    return fd


def _messages(sock: socket.socket, copies: contextlib.ExitStack) -> Iterator[tuple[bytes, list[int]]]:
    """Peek at each packet, or piece of a stream, with its descriptors.  A listener has none."""
    before, offset = sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET), 0
    has_ended = polled(sock, select.POLLRDHUP) & select.POLLRDHUP
    try:
        while not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, offset)
            data, ancillary, _, _ = sock.recvmsg(PACKET_BYTES, RIGHTS_BYTES, _PEEK)
            copies.callback(close_all, fds := descriptors_in(ancillary))
            if has_ended and not (data or fds):
                break
            plain = _plain_bytes(sock, offset, len(data)) if fds and sock.type == socket.SOCK_STREAM else 0
            if plain:
                yield data[:plain], []
            yield data[plain:], fds
            offset += len(data)
    except BlockingIOError:
        return
    finally:
        sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, before)


def _plain_bytes(sock: socket.socket, offset: int, count: int) -> int:
    """How many of these bytes of a stream precede the descriptors.  A read(2) of only those would not discard them.

    A peek joins all writes up to the one with the descriptors.  If the last byte cannot be stored, the kernel reports
    only the earlier writes (unix_stream_read_generic).
    """
    sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, offset)
    try:
        return sock.recvmsg_into([bytearray(count - 1), ctypes.c_char.from_address(_UNMAPPED)], 0, _PEEK)[0]
    except OSError as error:
        if error.errno != errno.EFAULT:
            raise
        return 0
