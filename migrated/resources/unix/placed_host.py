"""Unix sockets of a placed process.  Inherited connections are relayed, and pairs within the tree just work.

A relayed connection has no names on the host, so asking for those that it has at home causes a recall.

Reaching for any other socket, or passing a descriptor, causes a recall.  That holds for a missing socket too: its
client may start the server next, as an orphan that could not come home.  The exceptions are the sockets of name
services, which most programs try when they look up a user.  One that home has is relayed, and a missing one is missing.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
from collections.abc import AsyncIterator
from functools import cached_property, partial
from typing import Final

from migrated.core import name_services
from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.syscall_table import numbers_of
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import SENDMMSG, SENDMSG, InterceptedCall, answer
from migrated.probe.sockets.sent_descriptors import names_destination, read_memory, sent_descriptors
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by
from migrated.relay.guest_end import GuestRelay
from migrated.relay.pending_syscalls import PendingSyscalls, socket_of_call
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.unix.connect_guest import forget_closed_clients
from migrated.resources.unix.guest_side import report_closed_connections
from migrated.resources.unix.internal import read_sockets
from migrated.resources.unix.messages import ConnectionAccepted, InternalSockets, NameServiceConnected
from migrated.resources.unix.peer_emulation import GETSOCKOPT
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.rhythm import BEAT_S, next_beat

CONNECT, SENDTO = 42, 44
_GET_NAME: Final = numbers_of("getsockname getpeername")
_ADDRESS_ARGUMENT: Final = {CONNECT: 1, SENDTO: 4}
"""The length follows it."""
_ADDRESS_BYTES: Final = 110
_FAMILY: Final = int(socket.AF_UNIX).to_bytes(2, "little")


class PlacedUnix(GuestSide, PendingSyscalls):
    handles = (ConnectionAccepted,)
    relayed = ("unix",)
    syscalls = (CONNECT, SENDTO, SENDMSG, SENDMMSG, GETSOCKOPT, *_GET_NAME)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        GuestSide.__init__(self, guest, arrival)
        PendingSyscalls.__init__(self)
        self.emulators.append(self)
        self._has_relays = asyncio.Event()
        if specs := [spec for spec in arrival.prepare.relays if spec.kind == "unix"]:
            sockets = guest.cleanup.enter_context(contextlib.closing(JailSockets(os.getpid())))
            for spec in specs:
                self._add_inherited(spec, sockets)

    @cached_property
    def _in_jail(self) -> JailSockets:
        return self.guest.cleanup.enter_context(contextlib.closing(JailSockets(self.guest.jail.init_pid)))

    def _add_inherited(self, spec: RelaySpec, sockets: JailSockets) -> None:
        if spec.listens or spec.socket_type == socket.SOCK_DGRAM:
            raise ValueError("only a connection can be relayed to a placed process")
        body, ours = sockets.pair(spec.socket_type, Credentials(*spec.peer))
        link = _link_to(body)
        self._add_relay(GuestRelay(spec, body.detach(), link), ours, sockets)

    def _add_relay(self, relay: GuestRelay, ours: socket.socket, sockets: JailSockets) -> None:
        self.guest.relays.by_number[relay.spec.relay] = relay
        relay.connect(ours, sockets, self.guest.post_output)
        self._has_relays.set()

    def _connect_name_service(self, sock: socket.socket, path: str) -> None:
        self._forget_closed()
        with self._in_jail.one(socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as server:
            server.bind(b"")  # the kernel chooses an abstract name
            server.listen()
            sock.connect(server.getsockname())
            link, ours = _link_to(sock), server.accept()[0]
        number = random.randrange(FIRST_NEW, LAST_NEW)
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=socket.SOCK_STREAM)
        self._add_relay(GuestRelay(spec, -1, link, is_client=True), ours, self._in_jail)
        self.guest.post_output(NameServiceConnected(number, path))

    def handle(self, message: Message) -> None:
        assert isinstance(message, ConnectionAccepted)
        if (relay := self.guest.relays.by_number.get(message.relay)) is not None and relay.source is not None:
            relay.source.resume()

    async def run(self) -> None:
        while await self._has_relays.wait():
            await next_beat(BEAT_S)
            self.guest.relays.release_closed_sockets(self.guest.jail.pids)
            self._forget_closed()
            report_closed_connections(self.guest.relays)

    def _forget_closed(self) -> None:
        if any(relay.is_client for relay in self.guest.relays):
            forget_closed_clients(self.guest.relays.by_number, self._in_jail, self.guest.post_output)

    def _relay_of(self, call: InterceptedCall) -> GuestRelay | None:
        """That of the socket in the call's first argument."""
        link = _link_of(call)
        return next((relay for relay in self.guest.relays if relay.spec.is_socket and relay.identity == link), None)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number in _ADDRESS_ARGUMENT:
            self._begin(listener, partial(self._reach, call), "address")
        elif call.number == GETSOCKOPT and self._relay_of(call):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "ask for the peer of a socket")
        elif call.number in _GET_NAME and (relay := self._relay_of(call)) and _has_names(relay):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "ask for the address of a socket")
        elif call.number in (GETSOCKOPT, *_GET_NAME):
            answer(listener, call, None)
        else:
            self._send(listener, call)
        return True

    def _send(self, listener: int, call: InterceptedCall) -> None:
        messages = call.words[2] & 0xFFFF_FFFF if call.number == SENDMMSG else None
        if sent_descriptors(call.tid, call.words[1], messages).fds:
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "pass a descriptor")
        elif names_destination(call.tid, call.words[1], messages):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "send to a named socket")
        else:
            answer(listener, call, None)

    async def _reach(self, call: InterceptedCall, listener: int) -> None:
        address = await asyncio.to_thread(_address_of, call)
        with contextlib.suppress(ProcessGone):
            if int.from_bytes(address[:2], "little") in (socket.AF_INET, socket.AF_INET6):
                self.guest.recall(listener, call, Cause.SYSTEM_CALL, "use the network")  # only javac has such a socket
            elif (name := await asyncio.to_thread(_socket_at_home, call.tid, address)) is None:
                answer(listener, call, None)
            elif not self._serves(listener, call, name):
                self.guest.recall(listener, call, Cause.SYSTEM_CALL, f"reach the socket {name}")

    def _serves(self, listener: int, call: InterceptedCall, path: str) -> bool:
        """Answer a connect(2) to a name service.  False for any other call, or if it fails.  Raises ProcessGone."""
        is_served = name_services.LOOKUP_SOCKET.fullmatch(path)
        if not is_served or call.number != CONNECT or (found := socket_of_call(call, self.guest.jail.pids())) is None:
            return False
        try:
            with found[1] as sock:
                relay = self._relay_of(call)
                if relay is None or not relay.is_client:  # otherwise a signal has made the caller repeat the call
                    self._connect_name_service(sock, path)
        except OSError:
            return False
        answer(listener, call, 0)
        return True

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        assert isinstance(departure.answer, Captured)
        with contextlib.closing(JailSockets(departure.pids[0])) as sockets:
            inner = read_sockets(departure.files, departure.answer.links.values(), sockets.known())
        if departure.reserve(part for one in inner for part in one.parts):
            departure.answer.add(InternalSockets(inner))
        yield


def _link_of(call: InterceptedCall) -> str:
    """What /proc shows for the descriptor in the call's first argument."""
    try:
        return os.readlink(f"/proc/{call.tid}/fd/{call.integer(0)}")
    except OSError:
        return ""  # the kernel reports the error


def _has_names(relay: GuestRelay) -> bool:
    return relay.is_client or any((*relay.spec.paths, *relay.spec.abstract))


def _link_to(sock: socket.socket) -> str:
    return f"socket:[{os.fstat(sock.fileno()).st_ino}]"


def _address_of(call: InterceptedCall) -> bytes:
    """Blocks."""
    at = _ADDRESS_ARGUMENT[call.number]
    return read_memory(call.tid, call.words[at], max(0, min(call.integer(at + 1), _ADDRESS_BYTES)))


def _socket_at_home(tid: int, address: bytes) -> str | None:
    """A unix address as text, unless it is that of a name service which home lacks.  Blocks."""
    if address[:2] != _FAMILY or not (name := address[2:]):
        return None
    if name.startswith(b"\0"):
        return "@" + os.fsdecode(name[1:].rstrip(b"\0"))
    path = os.fsdecode(name.partition(b"\0")[0])
    if not path.startswith(name_services.DIRECTORIES) and not name_services.LOOKUP_SOCKET.fullmatch(path):
        return path
    try:
        os.close(open_as_seen_by(tid, AT_FDCWD, path))
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError:
        return path  # unknown, so let home decide
    return path
