"""Access to pipes and terminals through new open file descriptions, so that shared ones keep their flags."""

import contextlib
import errno
import fcntl
import os

from migrated.relay.packet_framing import framed

_READ_BYTES = 64 << 10


def reopen_nonblocking(fd: int, flags: int) -> int:
    """Open the pipe, FIFO or terminal behind `fd` again, as a separate, non-blocking description."""
    own = _open_again(f"/proc/self/fd/{fd}", flags | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    if in_packet_mode(fd):  # open(2) refuses O_DIRECT on a pipe
        fcntl.fcntl(own, fcntl.F_SETFL, os.O_NONBLOCK | os.O_DIRECT)
    return own


def read_nonblocking(fd: int, count: int) -> bytes:
    """As os.read of a pipe, but raises BlockingIOError rather than wait, whatever the flags of `fd` are."""
    if not os.get_blocking(fd):
        return os.read(fd, count)
    own = reopen_nonblocking(fd, os.O_RDONLY)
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
    """Set the pipe's capacity.  Does nothing if it holds more than that, or if this node does not allow the size."""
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
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # a FIFO without a reader: a write will fail
    try:
        return os.open(path, flags)
    finally:
        os.close(reader)


def read_back(end: int) -> bytes:
    """Remove and return all unread data of a pipe, given either end.  Packets are framed if it is the write end."""
    has_packets = in_packet_mode(end)
    reader = reopen_nonblocking(end, os.O_RDONLY)
    parts = []
    try:
        with contextlib.suppress(BlockingIOError):
            while part := os.read(reader, _READ_BYTES):
                parts.append(framed(part) if has_packets else part)
    finally:
        os.close(reader)
    return b"".join(parts)


def put_in_front(fd: int, data: bytes) -> None:
    """Insert `data` before the unread contents of the pipe behind `fd`, enlarging it if necessary.

    This is not atomic: what another process writes in these microseconds comes first.  Raises OSError.
    """
    writer = reopen_nonblocking(fd, os.O_WRONLY)
    try:
        data += read_back(writer)
        while data:
            try:
                data = data[os.write(writer, data) :]
            except BlockingIOError:
                fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 2 * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    finally:
        os.close(writer)
