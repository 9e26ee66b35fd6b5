"""Opens real sockets at home with the rights of the process's user."""

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Collection, Iterator
from pathlib import Path

from migrated.core.ip_packets import TCP, Address, finish_checksum, parse
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.socket_options import Option
from migrated.resources.inet.namespaces import source_towards
from migrated.resources.inet.proxy_namespace import family_of, normalize_address
from migrated.resources.inet.replacement.tcp_queues import TCP_REPAIR

_PACKET_INFO: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.SOL_IP, 8),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 49),
}

_ERRORS: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.SOL_IP, 11),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 25),
}
BIND_ADDRESS_NO_PORT = 24
"""IP_BIND_ADDRESS_NO_PORT: leaves the choice of the port to connect(2)."""
SHARING = (
    (socket.SOL_SOCKET, socket.SO_REUSEADDR),
    (socket.SOL_SOCKET, socket.SO_REUSEPORT),
    (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY),
)
"""The options that let a socket share its port with others."""
_ERROR_QUEUE = socket.MSG_ERRQUEUE | socket.MSG_DONTWAIT
_QUOTED_BYTES = 512
_ANCILLARY_BYTES = 256


def start_connect(user: Credentials, source: Address, target: Address) -> socket.socket:
    """Start a non-blocking connect to `target`.  Raises OSError.

    The host has chosen the port of `source`, and the body knows it.  So it is used even if another socket at home has
    it, unless it is no ephemeral port here or the whole connection exists already; then the kernel picks another.
    """
    try:
        return _connect_from(user, source, target)
    except OSError as error:
        if error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES):
            raise
    return _connect_from(user, (source[0], 0), target)


def connect_again(user: Credentials, sock: socket.socket, source: Address, target: Address) -> None:
    """As `start_connect`, with a given socket, which it makes non-blocking."""
    with contextlib.suppress(OSError):  # then the kernel picks another port
        _bind_source(user, sock, source, target)
    os.set_blocking(sock.fileno(), False)
    with acting_as(user), contextlib.suppress(BlockingIOError):
        sock.connect(target)


def _connect_from(user: Credentials, source: Address, target: Address) -> socket.socket:
    with acting_as(user):
        sock = _socket(family_of(target), socket.SOCK_STREAM)
    try:
        # Without this, bind(2) would pick a port 0 from those that servers get, which may be the target's.
        sock.setsockopt(socket.SOL_IP, BIND_ADDRESS_NO_PORT, int(source[1] == 0))
        _bind_source(user, sock, source, target)
        with acting_as(user), contextlib.suppress(BlockingIOError):
            sock.connect(target)
    except OSError:
        sock.close()
        raise
    return sock


def _bind_source(user: Credentials, sock: socket.socket, source: Address, target: Address) -> None:
    if family_of(target) == socket.AF_INET6 and source[0] == source_towards(socket.AF_INET6, target[0]):
        source = "::", source[1]  # binding to a single address would set IPV6_V6ONLY
    with contextlib.ExitStack() as repairing:
        # From the target's own port, the socket could connect to itself.
        if source[1] != target[1] and source[1] in _ephemeral_ports():
            # In repair mode bind(2) ignores other sockets; connect(2) still refuses a duplicate.
            sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            repairing.callback(sock.setsockopt, socket.IPPROTO_TCP, TCP_REPAIR, 0)
        with acting_as(user):
            sock.bind(source)


def _ephemeral_ports() -> range:
    first, last = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)


def open_listener(user: Credentials, address: Address, backlog: int, *, is_6_only: bool = False) -> socket.socket:
    """A listening TCP socket.  Raises OSError if the port is taken, or not permitted to this user."""
    sock = _bound(user, address, socket.SOCK_STREAM, is_6_only=is_6_only)
    sock.listen(backlog)
    return sock


def open_udp(user: Credentials, address: Address, _backlog: int = 0, *, is_6_only: bool = False) -> socket.socket:
    """A bound UDP socket that reports destination addresses and errors.  Raises OSError as `open_listener` does."""
    sock = _bound(user, address, socket.SOCK_DGRAM, is_6_only=is_6_only)
    set_pktinfo(sock, wanted=True)
    set_recverr(sock, wanted=True)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    return sock


def free_port(user: Credentials, protocol: int, *, is_6: bool) -> int:
    """A TCP or UDP port that the kernel finds free on all addresses, or 0 if there is none."""
    kind = socket.SOCK_STREAM if protocol == TCP else socket.SOCK_DGRAM
    try:
        with _bound(user, ("::" if is_6 else "0.0.0.0", 0), kind) as sock:
            return int(sock.getsockname()[1])
    except OSError:
        return 0


def is_in_use(user: Credentials, protocol: int, address: Address, options: Collection[tuple[int, int]]) -> bool:
    """Whether bind(2) fails with EADDRINUSE, given these `options` of SHARING.  Connections do not count."""
    kind = socket.SOCK_STREAM if protocol == TCP else socket.SOCK_DGRAM
    try:
        with acting_as(user), _socket(family_of(address), kind) as sock:
            for option in SHARING:
                if option in options:
                    sock.setsockopt(*option, 1)
            sock.bind(address)
    except (OSError, OverflowError, TypeError) as error:  # the host's kernel reports all other errors
        return isinstance(error, OSError) and error.errno == errno.EADDRINUSE
    return False


def set_pktinfo(sock: socket.socket, *, wanted: bool) -> bool:
    """Set whether recvmsg reports each datagram's destination address (IP_PKTINFO).  Returns the old setting."""
    option = _PACKET_INFO[sock.family]
    before = bool(sock.getsockopt(*option))
    sock.setsockopt(*option, int(wanted))
    return before


def set_recverr(sock: socket.socket, *, wanted: bool) -> bool:
    """Set whether errors are queued for `failed_datagrams` (IP_RECVERR).  Returns the old setting."""
    option = _ERRORS[sock.family]
    before = bool(sock.getsockopt(*option))
    sock.setsockopt(*option, int(wanted))
    return before


def pktinfo_and_recverr(family: int, options: Collection[Option]) -> tuple[bool, bool]:
    """Whether these non-default socket options include IP_PKTINFO, and whether they include IP_RECVERR."""
    names = {(level, number) for level, number, _ in options}
    return _PACKET_INFO[family] in names, _ERRORS[family] in names


def failed_datagrams(sock: socket.socket) -> Iterator[tuple[Address, bytes, int]]:
    """Drain the error queue: the target, the possibly truncated payload and the errno of each failed datagram."""
    while True:
        try:
            data, ancillary, _, target = sock.recvmsg(_QUOTED_BYTES, _ANCILLARY_BYTES, _ERROR_QUEUE)
        except OSError:
            return
        for level, kind, report in ancillary:
            if (level, kind) in _ERRORS.values():
                yield normalize_address(target), data, struct.unpack_from("=I", report)[0]


def destination_host(ancillary: list[tuple[int, int, bytes]]) -> str | None:
    """A datagram's destination host, from the ancillary data of recvmsg."""
    for level, kind, data in ancillary:
        if (level, kind) == (socket.SOL_IP, 8):
            return socket.inet_ntoa(struct.unpack_from("=i4s4s", data)[2])
        if (level, kind) == (socket.IPPROTO_IPV6, 50):
            return socket.inet_ntop(socket.AF_INET6, data[:16])
    return None


def resend_datagrams(frames: list[bytes]) -> None:
    """Resend datagrams to local sockets with their original source addresses.  A full queue drops them."""
    for frame in frames:
        packet = parse(frame)
        if packet is not None:
            family = family_of(packet.destination)
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as sending:
                sending.sendto(finish_checksum(frame), socket.MSG_DONTWAIT, (packet.destination[0], 0))


def _bound(user: Credentials, address: Address, kind: socket.SocketKind, *, is_6_only: bool = False) -> socket.socket:
    family = family_of(address)
    with acting_as(user):
        # Try a dual-stack socket, as most IPv6 ones are, then IPv6 only in case IPv4 has the port already.
        for only in (1,) if is_6_only else (0, 1):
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
