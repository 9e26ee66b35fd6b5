"""Real sockets of home, opened with the rights of the process's user and no more."""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
from collections.abc import Collection, Iterator

from migrated.core.ip_packets import TCP, Address, finish_checksum, parse
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.socket_options import Option
from migrated.resources.inet.proxy_namespace import family_of, plain

_PACKET_INFO: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.SOL_IP, 8),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 49),
}

_ERRORS: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.SOL_IP, 11),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 25),
}
BIND_ADDRESS_NO_PORT = 24
"""The option by which the port is left to connect(2)."""
SHARING = (
    (socket.SOL_SOCKET, socket.SO_REUSEADDR),
    (socket.SOL_SOCKET, socket.SO_REUSEPORT),
    (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY),
)
"""The options by which a socket leaves its port to others as well."""
_ERROR_QUEUE = socket.MSG_ERRQUEUE | socket.MSG_DONTWAIT
_QUOTED_BYTES = 512
_ANCILLARY_BYTES = 256


def calling(user: Credentials, source: Address, target: Address) -> socket.socket:
    """A connection to `target` under way, from `source` unless its port is taken.  Raises OSError."""
    with acting_as(user):
        sock = _socket(family_of(target), socket.SOCK_STREAM)
        try:
            try:
                sock.bind(source)
            except OSError:
                # bind(2) would choose among the ports of servers, and one that has just been left would answer itself.
                sock.setsockopt(socket.SOL_IP, BIND_ADDRESS_NO_PORT, 1)
                sock.bind((source[0], 0))
            with contextlib.suppress(BlockingIOError):
                sock.connect(target)
        except OSError:
            sock.close()
            raise
        return sock


def listening(user: Credentials, address: Address, backlog: int) -> socket.socket:
    """A socket that accepts connections.  Raises OSError: the port is taken, or not for this user."""
    sock = _bound(user, address, socket.SOCK_STREAM)
    sock.listen(backlog)
    return sock


def receiving(user: Credentials, address: Address, _backlog: int = 0) -> socket.socket:
    """A UDP socket that tells at which address a datagram came in.  Raises OSError as `listening` does."""
    sock = _bound(user, address, socket.SOCK_DGRAM)
    tell_arrivals(sock, wanted=True)
    tell_errors(sock, wanted=True)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    return sock


def free_port(user: Credentials, protocol: int, *, is_6: bool) -> int:
    """A port for TCP or UDP that nobody has now, at any address, as the kernel chooses it; 0 when it cannot."""
    kind = socket.SOCK_STREAM if protocol == TCP else socket.SOCK_DGRAM
    try:
        with _bound(user, ("::" if is_6 else "0.0.0.0", 0), kind) as sock:
            return int(sock.getsockname()[1])
    except OSError:
        return 0


def is_in_use(user: Credentials, protocol: int, address: Address, options: Collection[tuple[int, int]]) -> bool:
    """Whether bind(2) says so to a socket of TCP or UDP that has these of SHARING.  Connections do not count."""
    kind = socket.SOCK_STREAM if protocol == TCP else socket.SOCK_DGRAM
    try:
        with acting_as(user), _socket(family_of(address), kind) as sock:
            for option in SHARING:
                if option in options:
                    sock.setsockopt(*option, 1)
            sock.bind(address)
    except (OSError, OverflowError, TypeError) as error:  # of all else the body hears from its own kernel
        return isinstance(error, OSError) and error.errno == errno.EADDRINUSE
    return False


def tell_arrivals(sock: socket.socket, *, wanted: bool) -> bool:
    """Have recvmsg tell at which address a datagram came in, or not; whether it did before."""
    option = _PACKET_INFO[sock.family]
    before = bool(sock.getsockopt(*option))
    sock.setsockopt(*option, int(wanted))
    return before


def tell_errors(sock: socket.socket, *, wanted: bool) -> bool:
    """Have `failed_datagrams` tell what has become of datagrams, or not; whether it did before."""
    option = _ERRORS[sock.family]
    before = bool(sock.getsockopt(*option))
    sock.setsockopt(*option, int(wanted))
    return before


def what_is_told(family: int, options: Collection[Option]) -> tuple[bool, bool]:
    """Whether a socket with these options, all that are not usual, tells arrivals, and errors."""
    names = {(level, number) for level, number, _ in options}
    return _PACKET_INFO[family] in names, _ERRORS[family] in names


def failed_datagrams(sock: socket.socket) -> Iterator[tuple[Address, bytes, int]]:
    """Datagrams that did not arrive: to whom they were sent, what they carried (not always all), and the errno."""
    while True:
        try:
            data, ancillary, _, target = sock.recvmsg(_QUOTED_BYTES, _ANCILLARY_BYTES, _ERROR_QUEUE)
        except OSError:
            return
        for level, kind, told in ancillary:
            if (level, kind) in _ERRORS.values():
                yield plain(target), data, struct.unpack_from("=I", told)[0]


def arrived_at(ancillary: list[tuple[int, int, bytes]]) -> str | None:
    """The host to which a datagram was sent, from what recvmsg tells beside it."""
    for level, kind, data in ancillary:
        if (level, kind) == (socket.SOL_IP, 8):
            return socket.inet_ntoa(struct.unpack_from("=i4s4s", data)[2])
        if (level, kind) == (socket.IPPROTO_IPV6, 50):
            return socket.inet_ntop(socket.AF_INET6, data[:16])
    return None


def bring_again(frames: list[bytes]) -> None:
    """Send datagrams for an address of this machine once more, as they came.  One that does not fit is lost."""
    for frame in frames:
        packet = parse(frame)
        if packet is not None:
            family = family_of(packet.destination)
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as sending:
                sending.sendto(finish_checksum(frame), socket.MSG_DONTWAIT, (packet.destination[0], 0))


def _bound(user: Credentials, address: Address, kind: socket.SocketKind) -> socket.socket:
    family = family_of(address)
    with acting_as(user):
        # A socket of both families, as most IPv6 ones are, unless IPv4 has the port already.
        for only in (0, 1):
            sock = _socket(family, kind)
            try:
                if family == socket.AF_INET6:
                    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only)
                sock.bind(address)
            except OSError:
                sock.close()
                if only or family == socket.AF_INET:
                    raise
            else:
                return sock
    raise AssertionError("one of the two has returned or raised")


def _socket(family: socket.AddressFamily, kind: socket.SocketKind) -> socket.socket:
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    if kind == socket.SOCK_STREAM:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock
