"""The kernel's queues of a pipe or socket: their fill, and dropping a connection."""

from __future__ import annotations

import ctypes
import fcntl
import socket
import struct
import termios

from migrated.linux.libc import libc


def unread_bytes(file: socket.socket | int) -> int:
    """How much can be read at once, also from a pipe."""
    return _count(file, termios.FIONREAD)


def unsent_bytes(file: socket.socket | int) -> int:
    """How much of what was written to a socket its other end has still to take."""
    return _count(file, termios.TIOCOUTQ)


def _count(file: socket.socket | int, queue: int) -> int:
    (count,) = struct.unpack("i", fcntl.ioctl(file, queue, b"\0" * 4))
    return int(count)


def connect_to_nobody(sock: socket.socket) -> None:
    """connect(2) with AF_UNSPEC, which the socket module does not know.  Raises OSError."""
    nobody = ctypes.create_string_buffer(16)
    if libc.connect(sock.fileno(), nobody, 16):
        raise OSError(ctypes.get_errno(), "a socket keeps its peer")
