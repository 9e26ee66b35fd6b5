"""Emulates bind(2) and listen(2), so that the body gets only ports that are free at home, and is reachable at once.

A process that names its port is recalled, since that port may be its lock.  For port 0, home chooses one.  It does not
reserve it, so the process is also recalled if it asks for that port before it listens or connects.  A listen(2), or a
bind(2) for UDP, returns only when home has opened the port, since the caller may tell a client next.
"""

import contextlib
import errno
import socket
import struct
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

from migrated.core.ip_packets import TCP, UDP, Address
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.maps import read_status
from migrated.probe.sockets.state import copy_socket, is_only_bound, is_tcp_or_udp
from migrated.relay.pending_syscalls import PendingSyscalls, socket_of_call
from migrated.resources.inet.guest_network import GuestNetwork
from migrated.resources.inet.user_sockets import BIND_ADDRESS_NO_PORT, SHARING
from migrated.resources.interface.guest_side import Guest
from omprotocol.errors import MosixError

_START: Final = struct.Struct("=HH")  # family, port in network byte order
_LAYOUTS: Final[dict[int, struct.Struct]] = {
    socket.AF_INET: struct.Struct("=4x4s8x"),
    socket.AF_INET6: struct.Struct("=8x16sI"),  # with the scope
}
_REUSE: Final = (socket.SO_REUSEADDR, socket.SO_REUSEPORT)
_TRIES: Final = 20


class BindEmulator(PendingSyscalls):
    """Answers bind(2) and listen(2) on TCP and UDP sockets for one guest."""

    def __init__(self, guest: Guest, network: GuestNetwork) -> None:
        super().__init__()
        self._guest = guest
        self._network = network

    def take(self, listener: int, call: InterceptedCall, pids: Collection[int]) -> bool:
        """Take over an intercepted bind(2) of a TCP or UDP port; False for any other.  Raises ProcessGone."""
        pid = int(read_status(call.tid)["Tgid"])
        if pid not in pids:
            return False  # the caller is CRIU, during the restore
        try:
            wanted = _address(call)
            if wanted is None:
                return False
            sock = copy_socket(pid, call.integer(0))
        except OSError, OverflowError:
            return False  # the kernel will report the error
        kind, host, port, scope = wanted
        if (
            sock.family != kind
            or not is_tcp_or_udp(sock)
            or (not port and sock.getsockopt(socket.SOL_IP, BIND_ADDRESS_NO_PORT))
        ):
            sock.close()
            return False
        if port:
            sock.close()
            self._guest.recall(listener, call, Cause.NAMESPACE, f"bind the port {port}")
        else:
            outcome = partial(self._choose, sock, host, scope)
            self._begin(listener, lambda own: _answer_with(own, call, sock, outcome), "port")
        return True

    def take_name(self, listener: int, call: InterceptedCall, pids: Collection[int]) -> bool:
        """Hold a getsockname(2) that would tell of a port which home has not reserved.  Raises ProcessGone."""
        if (found := socket_of_call(call, pids)) is None:
            return False
        with found[1] as sock:
            if is_held := is_only_bound(sock):
                self._guest.recall(listener, call, Cause.NAMESPACE, "ask for a TCP port that it does not use yet")
        return is_held

    def take_listen(self, listener: int, call: InterceptedCall, pids: Collection[int]) -> bool:
        """Take over an intercepted listen(2) of a TCP socket; False for any other.  Raises ProcessGone."""
        if (found := socket_of_call(call, pids)) is None:
            return False
        sock = found[1]
        if not is_tcp_or_udp(sock):
            sock.close()
            return False
        outcome = partial(self._listen, sock, call.integer(1))
        self._begin(listener, lambda own: _answer_with(own, call, sock, outcome), "listen")
        return True

    async def _listen(self, sock: socket.socket, backlog: int) -> int:
        host, port = sock.getsockname()[:2]
        if sock.proto == TCP and not port:
            await self._choose(sock, host, 0)
        sock.listen(backlog)
        if await self._open_at_home(sock):
            return 0
        sock.shutdown(socket.SHUT_RDWR)  # another program has taken the port since the bind(2)
        return errno.EADDRINUSE

    async def _open_at_home(self, sock: socket.socket) -> bool:
        """Have home open the socket's port.  Returns False if another program has it."""
        self._network.report_ports()
        return not await self._is_taken(sock, sock.getsockname()[:2])  # home answers in order

    async def _is_taken(self, sock: socket.socket, address: Address) -> bool:
        known = [option for option in SHARING if option[0] == socket.SOL_SOCKET or sock.family == socket.AF_INET6]
        options = [option for option in known if sock.getsockopt(*option)]
        return await self._network.is_taken(sock.proto, address, options)

    async def _choose(self, sock: socket.socket, host: str, scope: int) -> int | None:
        is_6 = sock.family == socket.AF_INET6
        for _ in range(_TRIES):
            port = await self._network.free_port(sock.proto, is_6=is_6)
            if _bind_exclusively(sock, (host, port, 0, scope) if is_6 else (host, port)):
                if sock.proto == UDP:
                    await self._open_at_home(sock)
                return 0
        return None


async def _answer_with(
    listener: int, call: InterceptedCall, sock: socket.socket, outcome: Callable[[], Awaitable[int | None]]
) -> None:
    """Answer the call with the errno from `outcome`, or let the kernel run it if that is None.  Closes `sock`."""
    error = None
    try:
        with sock, contextlib.suppress(OSError, MosixError):  # then the kernel runs the call
            error = await outcome()
    finally:
        answer(listener, call, error)


def _address(call: InterceptedCall) -> tuple[int, str, int, int] | None:
    """Family, host, port and scope in the caller's memory; None for other families.  Raises OSError, OverflowError."""
    with open(f"/proc/{call.tid}/mem", "rb", buffering=0) as memory:
        memory.seek(call.words[1])
        raw = memory.read(min(max(call.integer(2), 0), _LAYOUTS[socket.AF_INET6].size))
    family, port = _START.unpack_from(raw.ljust(_START.size, b"\0"))
    layout = _LAYOUTS.get(family)
    if layout is None or len(raw) < layout.size:
        return None
    host, *scope = layout.unpack_from(raw)
    return family, socket.inet_ntop(family, host), socket.ntohs(port), scope[0] if scope else 0


def _bind_exclusively(sock: socket.socket, address: tuple[str, int] | tuple[str, int, int, int]) -> bool:
    """Bind with address reuse switched off.  Raises OSError.

    Returns False if the body already uses the port, which home may not know yet.
    """
    shares = [option for option in _REUSE if sock.getsockopt(socket.SOL_SOCKET, option)]
    for option in shares:
        sock.setsockopt(socket.SOL_SOCKET, option, 0)
    try:
        sock.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    finally:
        for option in shares:
            sock.setsockopt(socket.SOL_SOCKET, option, 1)
    return True
