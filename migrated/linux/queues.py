"""The number of bytes queued in a pipe or socket, and disconnecting a socket."""

import ctypes
import fcntl
import socket
import struct
import termios

from migrated.linux.libc import libc


def unread_bytes(file: socket.socket | int) -> int:
    """The number of bytes that can be read from a socket or pipe without blocking."""
    return _count(file, termios.FIONREAD)


def unsent_bytes(file: socket.socket | int) -> int:
    """The number of bytes written to a socket that its peer has not yet taken."""
    return _count(file, termios.TIOCOUTQ)


def _count(file: socket.socket | int, queue: int) -> int:
    (count,) = struct.unpack("i", fcntl.ioctl(file, queue, b"\0" * 4))
    return int(count)


def disconnect_socket(sock: socket.socket) -> None:
    """Disconnect a socket by connect(2) with AF_UNSPEC, which the socket module cannot do.  Raises OSError."""
    unspecified = ctypes.create_string_buffer(16)
    if libc.connect(sock.fileno(), unspecified, 16):
        raise OSError(ctypes.get_errno(), "a socket keeps its peer")
