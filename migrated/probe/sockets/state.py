"""Inspects a socket of another process through a duplicate of its descriptor.

Reads only the socket's addresses and state, and closes the duplicate at once.
"""

import contextlib
import fcntl
import os
import select
import socket
import termios
from collections.abc import Iterable, Iterator

import msgspec

from migrated.core.ip_packets import TCP, UDP
from migrated.core.reasons.staying import Why
from migrated.linux.syscalls import copy_descriptor
from migrated.linux.tcp_info import tcp_info
from migrated.probe.fds import socket_links
from omprotocol.reason import Reason

CONNECTING, CLOSED, LISTENING = 2, 7, 10
"""States of a TCP socket (include/net/tcp_states.h)."""
REFUSED = 64
"""Our own state number for a TCP socket whose connection was refused and whose error has not been read yet."""
CONNECT_IN_PROGRESS = Why.CONNECTING()
ABOUT_TO_LISTEN = Why.ABOUT_TO_LISTEN()
"""Refusal reasons for transient states."""
_NO_ADDRESS = ("", 0)
_PROTOCOLS = {1: "ICMP", 33: "DCCP", 58: "ICMPv6", 115: "L2TP", 132: "SCTP", 136: "UDP-Lite", 256: "SMC", 262: "MPTCP"}
_SIOCGSKNS = 0x894C


UNIX = 256
"""Our own protocol number for unix sockets, to which the socket type is added.  Higher than those of TCP and UDP."""


NETLINK = 512
"""Our own protocol number for an rtnetlink(7) socket.  getaddrinfo(3) briefly opens one."""


class OpenSocket(msgspec.Struct, frozen=True, array_like=True):
    """A TCP (protocol 6), UDP (17), unix (see UNIX) or netlink socket.

    `remote` is ("", 0) if it has no peer; `local` has port 0 if it is not bound.
    """

    protocol: int
    family: int
    state: int
    local: tuple[str, int]
    remote: tuple[str, int]


def copy_socket(pid: int, fd: int) -> socket.socket:
    """Duplicate socket `fd` of process `pid`.  Raises OSError."""
    return socket.socket(fileno=copy_descriptor(pid, fd))


def find_socket(inode: int) -> socket.socket | None:
    """Duplicate the socket with this inode from any process that holds it; None if none does.  Scans all processes."""
    link = f"socket:[{inode}]"
    for pid in (os.getpid(), *(int(name) for name in os.listdir("/proc") if name.isdigit())):
        with contextlib.suppress(OSError):  # gone meanwhile
            if (number := socket_links(pid).get(link)) is not None:
                return copy_socket(pid, number)
    return None


def sockets_of(pids: Iterable[int], protocol: int) -> Iterator[socket.socket]:
    """Yield a duplicate of each TCP or UDP socket of these processes.  Each is closed before the next is yielded."""
    holders = {link: (pid, number) for pid in pids for link, number in socket_links(pid).items()}
    for pid, number in holders.values():
        with copy_socket(pid, number) as sock:
            if is_tcp_or_udp(sock) and sock.proto == protocol:
                yield sock


def is_tcp_or_udp(sock: socket.socket) -> bool:
    """Whether family, type and protocol are all those of a TCP or UDP socket.  A raw socket can have their protocol."""
    is_known = (sock.type, sock.proto) in ((socket.SOCK_STREAM, TCP), (socket.SOCK_DGRAM, UDP))
    return is_known and sock.family in (socket.AF_INET, socket.AF_INET6)


def is_for_connection(sock: socket.socket) -> bool:
    """Whether it is a TCP socket that does not listen.  Raises OSError."""
    return is_tcp_or_udp(sock) and sock.proto == TCP and tcp_state(sock) != LISTENING


def is_of_other_namespace(sock: socket.socket, pid: int) -> bool:
    """Whether the socket belongs to another network namespace than process `pid`.  Raises OSError."""
    namespace = fcntl.ioctl(sock, _SIOCGSKNS)
    try:
        return not os.path.samestat(os.fstat(namespace), os.stat(f"/proc/{pid}/ns/net"))
    finally:
        os.close(namespace)


def describe(sock: socket.socket) -> OpenSocket | None:
    """Describe a TCP, UDP, rtnetlink, or unbound and unconnected unix socket; None for any other.  Raises OSError."""
    if sock.family == socket.AF_UNIX and not sock.getsockname() and not has_peer(sock):
        return OpenSocket(UNIX + sock.type, sock.family, 0, _NO_ADDRESS, _NO_ADDRESS)
    if sock.family == socket.AF_NETLINK and sock.proto == socket.NETLINK_ROUTE:
        return OpenSocket(NETLINK, sock.family, 0, _NO_ADDRESS, _NO_ADDRESS)
    if not is_tcp_or_udp(sock):
        return None
    state = 0
    if sock.proto == TCP:
        state = tcp_state(sock)
        if state == CLOSED and polled(sock, 0) & select.POLLERR and not was_connected(sock):
            state = REFUSED
    try:
        remote = sock.getpeername()[:2]
    except OSError:
        remote = _NO_ADDRESS
    return OpenSocket(sock.proto, sock.family, state, sock.getsockname()[:2], remote)


def tcp_state(sock: socket.socket) -> int:
    """The socket's state, as in include/net/tcp_states.h.  Raises OSError if it is not a TCP socket."""
    return tcp_info(sock).state


def polled(sock: socket.socket, wanted: int) -> int:
    """Which of the `wanted` poll(2) events are pending now.  Errors and a hang-up are always reported."""
    poll = select.poll()
    poll.register(sock, wanted)
    return next((event for _, event in poll.poll(0)), 0)


def was_connected(sock: socket.socket) -> bool:
    """Whether a closed TCP socket was ever connected, judged by its traffic counters.  Raises OSError."""
    info = tcp_info(sock)
    return bool(info.bytes_acked or info.data_segs_in or info.data_segs_out)


def is_only_bound(sock: socket.socket) -> bool:
    """Whether it is a TCP socket with a port that does not listen, and has never been connected.  Raises OSError."""
    found = describe(sock)
    is_closed = found is not None and (found.protocol, found.state) == (TCP, CLOSED)
    return is_closed and bool(sock.getsockname()[1]) and not was_connected(sock)


def is_reset(sock: socket.socket) -> bool:
    """Whether a TCP connection has ended with an error that its process has not read.  Raises OSError."""
    return tcp_state(sock) == CLOSED and was_connected(sock) and bool(polled(sock, 0) & select.POLLERR)


def has_urgent_data(sock: socket.socket) -> bool:
    """Whether a byte that was sent with MSG_OOB waits in it."""
    return bool(polled(sock, select.POLLPRI) & select.POLLPRI)


def unread_event_reasons(sock: socket.socket, fd: int) -> list[Reason]:
    """Why CRIU cannot move this TCP socket before its process has read something.  Raises OSError."""
    what = "a reset" if is_reset(sock) else "urgent data" if has_urgent_data(sock) else ""
    return [Why.UNREAD_ON_CONNECTION(fd=fd, what=what)] if what else []


def has_peer(sock: socket.socket) -> bool:
    """Whether the socket is connected."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def idle_sockets(pid: int, links: dict[str, int]) -> dict[str, OpenSocket]:
    """Those of the sockets of `pid` (link -> descriptor) that are TCP or UDP and have nothing unread or unsent."""
    quiet = {}
    for link, fd in links.items():
        with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:
            found = describe(sock)
            if found is None:
                continue
            # The kernel counts the SYN of a refused connection as unsent, even after its error has been read.
            has_failed = found.state == REFUSED or (found.state == CLOSED and not was_connected(sock))
            if has_failed or not (_has_queued(sock, termios.FIONREAD) or _has_queued(sock, termios.TIOCOUTQ)):
                quiet[link] = found
    return quiet


def _has_queued(sock: socket.socket, queue: int) -> bool:
    try:
        return fcntl.ioctl(sock, queue, b"\0" * 4) != b"\0" * 4
    except OSError:
        return False  # a listening socket has no such queue


def unix_reasons(pid: int, fd: int) -> list[Reason]:
    """Why a process with this connected unix socket cannot move."""
    try:
        with copy_socket(pid, fd) as sock:
            passes_credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED)
    except PermissionError:
        return [Why.UNREADABLE_SOCKET()]
    except OSError:
        return []  # closed meanwhile
    return [Why.PASSES_CREDENTIALS(fd=fd)] if passes_credentials else []


def socket_reasons(pid: int, fd: int) -> list[Reason]:
    """Why a process with this socket cannot move."""
    try:
        with copy_socket(pid, fd) as sock:
            found = describe(sock)
            if found is None and sock.family == socket.AF_UNIX and sock.type != socket.SOCK_DGRAM:
                return [ABOUT_TO_LISTEN]
            if found is None or found.protocol == NETLINK:  # on a host it would reach the jail's namespace
                return [Why.UNSUPPORTED_SOCKET(fd=fd, kind=kind_of(sock))]
    except PermissionError:
        return [Why.UNREADABLE_SOCKET()]
    except OSError:
        return []  # closed meanwhile
    return [CONNECT_IN_PROGRESS] if found.state == CONNECTING else []


def kind_of(sock: socket.socket) -> str:
    """The name, for messages, of a kind of socket that `describe` does not support."""
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        return (
            "raw socket"
            if sock.type == socket.SOCK_RAW
            else f"socket for {_PROTOCOLS.get(sock.proto, 'a protocol other than TCP and UDP')}"
        )
    name = sock.family.name if isinstance(sock.family, socket.AddressFamily) else f"family_{sock.family}"
    return f"{name.removeprefix('AF_').lower()} socket"
