"""Descriptions of our own for pipes, FIFOs and terminals that others have, so that theirs keep their flags."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os

from migrated.relay.packet_framing import framed

_READ_BYTES = 64 << 10


def own_description(fd: int, flags: int) -> int:
    """Open the pipe, FIFO or terminal behind `fd` once more, non-blocking, as a description of our own."""
    own = _open_again(f"/proc/self/fd/{fd}", flags | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    if in_packet_mode(fd):  # open(2) refuses that
        fcntl.fcntl(own, fcntl.F_SETFL, os.O_NONBLOCK | os.O_DIRECT)
    return own


def read_at_once(fd: int, count: int) -> bytes:
    """As os.read of a pipe, but raises BlockingIOError rather than wait, whatever the flags of `fd` are."""
    if not os.get_blocking(fd):
        return os.read(fd, count)
    own = own_description(fd, os.O_RDONLY)
    try:
        return os.read(own, count)
    finally:
        os.close(own)


def in_packet_mode(fd: int) -> bool:
    """Whether each write to the pipe `fd` makes a packet."""
    return bool(fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DIRECT)


def size_of(fd: int) -> int:
    """How many bytes the pipe holds at most."""
    return fcntl.fcntl(fd, fcntl.F_GETPIPE_SZ)


def resize(fd: int, size_bytes: int) -> None:
    """Have the pipe hold so much; it stays as it is when more lies in it, or this node allows no such pipe."""
    try:
        if size_of(fd) != size_bytes:
            fcntl.fcntl(fd, fcntl.F_SETPIPE_SZ, size_bytes)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EPERM, errno.ENOMEM):
            raise


def _open_again(path: str, flags: int) -> int:
    try:
        return os.open(path, flags)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # a FIFO nobody reads: writing will tell
    try:
        return os.open(path, flags)
    finally:
        os.close(reader)


def read_back(end: int) -> bytes:
    """Everything unread in the pipe of which this is an end; packets in frames, if it is the writing one."""
    has_packets = in_packet_mode(end)
    reader = own_description(end, os.O_RDONLY)
    parts = []
    try:
        with contextlib.suppress(BlockingIOError):
            while part := os.read(reader, _READ_BYTES):
                parts.append(framed(part) if has_packets else part)
    finally:
        os.close(reader)
    return b"".join(parts)


def put_in_front(fd: int, data: bytes) -> None:
    """Have `data` be read first from the pipe behind `fd`, which grows for that if it must.

    No system call does that: what another writes in these microseconds comes first.  Raises OSError.
    """
    writer = own_description(fd, os.O_WRONLY)
    try:
        data += read_back(writer)
        while data:
            try:
                data = data[os.write(writer, data) :]
            except BlockingIOError:
                fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 2 * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    finally:
        os.close(writer)
