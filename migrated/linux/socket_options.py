"""Copying the options that a program has set from one TCP, UDP or unix socket to another.

Only options that differ from a new socket's are copied.  TCP buffer sizes are copied only if the program set them;
otherwise the kernel tunes them.
Sources: socket(7), tcp(7), ip(7), ipv6(7), unix(7).
"""

import errno
import functools
import socket
import struct
from collections.abc import Container, Iterable

from migrated.core.inet_options import CARRIED, IP, IPV6, OPTIONS, SOCKET, TCP, UDP, options_with

Option = tuple[int, int, bytes]
"""Level, number and value."""
RESET_AT_CLOSE: Option = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
_Name = tuple[int, int]

_LOCKED_BUFFERS = 72
_BUFFERS = {(socket.SOL_SOCKET, socket.SO_SNDBUF): (1, 32), (socket.SOL_SOCKET, socket.SO_RCVBUF): (2, 33)}
"""For each buffer size: its bit in SO_BUF_LOCK, and the option with which root can exceed this node's limit."""
_OF_UNIX, _OF_INTERNET = ("SO_PASSCRED", "SO_PEEK_OFF"), ("SO_REUSEPORT",)
_TOLERATED = {
    (socket.IPPROTO_TCP, socket.TCP_CONGESTION): (errno.ENOENT, errno.EPERM),  # this kernel lacks or forbids it
    (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY): (errno.EINVAL,),  # the socket has a port already
}
_VALUE_BYTES = 16
_NUMBER = struct.Struct("i")


def read_options(sock: socket.socket, only: Container[_Name] = OPTIONS) -> list[Option]:
    """The options that differ from a new socket's; empty for other kinds of socket.  Raises OSError."""
    values = {
        name: (sock.getsockopt(*name, _VALUE_BYTES), usual) for name, usual in _defaults(sock).items() if name in only
    }
    return [
        (*name, value)
        for name, (value, usual) in values.items()
        if (_is_locked(sock, name) if name in _BUFFERS and sock.proto == socket.IPPROTO_TCP else value != usual)
    ]


def set_options(sock: socket.socket, options: Iterable[Option], before: Iterable[Option] | None = None) -> None:
    """Apply the result of `read_options` to a socket of the same kind.  Raises OSError.

    `before`: an earlier result.  If it is given, only the options that have changed since are set.
    """
    usual = {name: value for name, value in _defaults(sock).items() if name not in _BUFFERS}
    wanted = usual | {(level, number): value for level, number, value in options}
    earlier = {} if before is None else usual | {(level, number): value for level, number, value in before}
    for name in _defaults(sock):
        if name in wanted and wanted[name] not in (earlier.get(name), sock.getsockopt(*name, _VALUE_BYTES)):
            _set(sock, name, wanted[name])


def _set(sock: socket.socket, name: _Name, value: bytes) -> None:
    try:
        if name in _BUFFERS:
            _set_buffer(sock, name, _NUMBER.unpack(value)[0] // 2)  # the kernel doubles what it is given
        else:
            sock.setsockopt(*name, value)
    except OSError as error:
        if error.errno not in _TOLERATED.get(name, ()):
            raise


def _set_buffer(sock: socket.socket, name: _Name, size_bytes: int) -> None:
    try:
        sock.setsockopt(socket.SOL_SOCKET, _BUFFERS[name][1], size_bytes)
    except PermissionError:
        sock.setsockopt(*name, size_bytes)


def _is_locked(sock: socket.socket, name: _Name) -> bool:
    return bool(sock.getsockopt(socket.SOL_SOCKET, _LOCKED_BUFFERS) & _BUFFERS[name][0])


def _defaults(sock: socket.socket) -> dict[_Name, bytes]:
    is_known = sock.family in (socket.AF_INET, socket.AF_INET6) and sock.type != socket.SOCK_RAW
    if sock.family == socket.AF_UNIX or (is_known and sock.proto in (0, socket.IPPROTO_TCP, socket.IPPROTO_UDP)):
        return _read_defaults(sock.family, sock.type)
    return {}


def levels_of(family: int, kind: int) -> tuple[int, ...]:
    """The levels of the options that a unix, TCP or UDP socket has."""
    if family == socket.AF_UNIX:
        return (SOCKET,)
    return SOCKET, IP, *((IPV6,) if family == socket.AF_INET6 else ()), TCP if kind == socket.SOCK_STREAM else UDP


def is_of_peer(name: _Name, kind: int) -> bool:
    """Whether the option is one for multicast, in which an accepted TCP socket describes its client's first packet."""
    return kind == socket.SOCK_STREAM and name in OPTIONS and "_MULTICAST_" in OPTIONS[name][0]


def carried_options(family: int, kind: int) -> list[_Name]:
    """The options that a move carries for such a socket, in the order in which to set them."""
    foreign = _OF_INTERNET if family == socket.AF_UNIX else _OF_UNIX
    names = (name for name in options_with(*CARRIED) if name[0] in levels_of(family, kind))
    return [name for name in names if OPTIONS[name][0] not in foreign and not is_of_peer(name, kind)]


@functools.cache
def _read_defaults(family: int, kind: int) -> dict[_Name, bytes]:
    with socket.socket(family, kind) as new:
        return {name: new.getsockopt(*name, _VALUE_BYTES) for name in carried_options(family, kind)}
