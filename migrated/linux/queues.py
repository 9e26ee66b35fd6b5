"""The number of bytes queued in a pipe or socket, and refilling or disconnecting a socket."""

import array
import ctypes
import fcntl
import socket
import struct
import termios
from collections.abc import Iterable, Mapping

from migrated.linux.libc import libc

_SEND_BYTES_FORCED = 32  # SO_SNDBUFFORCE
_SEND_BUFFER_BYTES = 16 << 20


def unread_bytes(file: socket.socket | int) -> int:
    """The number of bytes that can be read from a socket or pipe without blocking."""
    return _count(file, termios.FIONREAD)


def unsent_bytes(file: socket.socket | int) -> int:
    """The number of bytes written to a socket that its peer has not yet taken."""
    return _count(file, termios.TIOCOUTQ)


def _count(file: socket.socket | int, queue: int) -> int:
    (count,) = struct.unpack("i", fcntl.ioctl(file, queue, b"\0" * 4))
    return int(count)


def enlarge_send_buffer(sock: socket.socket) -> None:
    """Enlarge the send buffer, so that the socket can forward whatever another socket could send."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SEND_BYTES_FORCED, _SEND_BUFFER_BYTES)
    except PermissionError:  # a user gets as much as net.core.wmem_max allows
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)


def send_unread(sender: socket.socket, parts: Iterable[bytes], passed: Mapping[int, list[int]]) -> None:
    """Send the data that the other end had not read.  `passed`: the descriptors of a part, by its index."""
    usual_bytes = sender.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
    enlarge_send_buffer(sender)
    for at, part in enumerate(parts):
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", passed[at]))] if passed.get(at) else []
        if sender.sendmsg([part], rights, socket.MSG_DONTWAIT) != len(part):
            raise BlockingIOError("a socket does not take what was in it")
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, usual_bytes // 2)  # the kernel doubles what it is given


def disconnect_socket(sock: socket.socket) -> None:
    """Disconnect a socket by connect(2) with AF_UNSPEC, which the socket module cannot do.  Raises OSError."""
    unspecified = ctypes.create_string_buffer(16)
    if libc.connect(sock.fileno(), unspecified, 16):
        raise OSError(ctypes.get_errno(), "a socket keeps its peer")
