"""Descriptors that wait in the internal sockets of a returning tree.

The guest shim peeks at them.  If a process of the tree has the same open file, home sends a copy of that process's
descriptor.  A pipe or socket that is only in flight is recreated like the tree's others, and a file is opened again.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import select
import socket
from collections.abc import Container, Iterator
from typing import NamedTuple

from migrated.linux.credentials import Credentials, acting_as
from migrated.probe.fd_kinds import reported_kind
from migrated.probe.fds_in_flight import sockets_with_descriptors
from migrated.probe.paths import read_own_links
from migrated.probe.socket_peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.socket_state import copy_socket, polled
from migrated.ptrace.fd_state import CREATION_FLAGS, is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.relay.descriptor_channel import RIGHTS_BYTES, close_all, descriptors_in
from migrated.resources.interface.guest_side import Departure

_PEEK = socket.MSG_PEEK | socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC
_UNMAPPED = 1


class PassingQueue(NamedTuple):
    """The contents of a socket that holds descriptors; see InternalSocket."""

    parts: list[bytes]
    passed: dict[int, list[OpenFile]]


def read_passing_queues(
    departure: Departure, relayed: Container[str], copies: contextlib.ExitStack
) -> dict[str, PassingQueue]:
    """The queues with descriptors, by link.  Adds to `departure.unheld`, which `copies` closes.  Raises OSError."""
    queues: dict[str, PassingQueue] = {}
    for pid, files in departure.files.items():
        counts = sockets_with_descriptors(pid)
        for file in [one for one in files if one.fd in counts and one.link not in relayed and one.link not in queues]:
            queue = PassingQueue([], {})
            with copy_socket(pid, file.fd) as sock:
                for data, fds in _messages(sock, copies):
                    if fds:
                        queue.passed[len(queue.parts)] = [describe_copy(fd, departure) for fd in fds]
                    queue.parts.append(data)
            if sum(map(len, queue.passed.values())) == counts[file.fd]:
                queues[file.link] = queue
    return queues


def describe_copy(fd: int, departure: Departure) -> OpenFile:
    """Describe the shim's descriptor `fd`.  If the tree has no such open file, it may join `departure.unheld`."""
    status, (link,) = os.fstat(fd), read_own_links(departure.pids[0], [f"../{os.getpid()}/fd/{fd}"])
    file = OpenFile(fd, link, reported_kind(link, status), fcntl.fcntl(fd, fcntl.F_GETFL), 0, fd, [], status.st_ino)
    for pid, state in (departure.states or {}).items():
        for one in state.files:
            if one.inode == file.inode and is_same_open_file((pid, one.fd), (os.getpid(), fd)):
                file.shared = state.pid, one.fd
                return file
    if file.kind in ("pipe", "socket"):
        departure.unheld.append(file)
    elif file.kind == "file" and not file.flags & os.O_PATH:
        file.offset = os.lseek(fd, 0, os.SEEK_CUR)
    return file


def reopen(file: OpenFile, user: Credentials, opened: contextlib.ExitStack) -> int | None:
    """At home: open a file that is only in flight, until `opened` is closed.  None if it has lost its name."""
    with contextlib.suppress(OSError), acting_as(user):
        if file.kind == "file" and os.lstat(file.link).st_ino == file.inode:
            opened.callback(os.close, fd := os.open(file.link, file.flags & ~CREATION_FLAGS))
            if file.offset:
                os.lseek(fd, file.offset, os.SEEK_SET)
            return fd
    return None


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
