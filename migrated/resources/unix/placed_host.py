"""Unix sockets of a placed process.  Inherited connections are relayed, and pairs within the tree just work.

A relayed connection has no names on the host, so asking for those that it has at home causes a recall.

Passing a descriptor causes a recall, and so does connecting to any socket but those of name services, which most
programs try when they look up a user.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from functools import cached_property
from typing import Final

from migrated.core.recall import Cause
from migrated.core.syscall_table import numbers_of
from migrated.core.x86 import Call
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import SENDMMSG, SENDMSG, InterceptedCall, answer
from migrated.probe.sockets.sent_descriptors import sent_descriptors
from migrated.relay.guest_end import GuestRelay
from migrated.relay.pending_syscalls import socket_of_call
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.unix.connect_guest import GuestConnects, forget_closed_clients
from migrated.resources.unix.guest_side import report_closed_connections
from migrated.resources.unix.internal import read_sockets
from migrated.resources.unix.messages import ConnectReply, InternalSockets
from migrated.resources.unix.peer_emulation import GETSOCKOPT
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec
from omprotocol.rhythm import BEAT_S, next_beat

_GET_NAME: Final = numbers_of("getsockname getpeername")


class PlacedUnix(GuestSide):
    handles = (ConnectReply,)
    relayed = ("unix",)
    syscalls = (Call.CONNECT, SENDMSG, SENDMMSG, GETSOCKOPT, *_GET_NAME)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._has_relays = asyncio.Event()
        if specs := [spec for spec in arrival.prepare.relays if spec.kind == "unix"]:
            sockets = guest.cleanup.enter_context(contextlib.closing(JailSockets(os.getpid())))
            for spec in specs:
                self._add_inherited(spec, sockets)

    @cached_property
    def _in_jail(self) -> JailSockets:
        return self.guest.cleanup.enter_context(contextlib.closing(JailSockets(self.guest.jail.init_pid)))

    @cached_property
    def _connects(self) -> GuestConnects:
        self.emulators.append(connects := GuestConnects(self.guest, self._in_jail, None))
        self.guest.cleanup.callback(connects.abandon)
        return connects

    def _add_inherited(self, spec: RelaySpec, sockets: JailSockets) -> None:
        if spec.listens or spec.socket_type == socket.SOCK_DGRAM:
            raise ValueError("only a connection can be relayed to a placed process")
        body, ours = sockets.pair(spec.socket_type, Credentials(*spec.peer))
        link = _link_to(body)
        self.guest.relays.by_number[spec.relay] = relay = GuestRelay(spec, body.detach(), link)
        relay.connect(ours, sockets, self.guest.post_output)
        self._has_relays.set()

    def handle(self, message: Message) -> None:
        assert isinstance(message, ConnectReply)
        self._connects.replied(message)
        self._has_relays.set()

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
        if call.number == Call.CONNECT:
            self._connect(listener, call)
        elif call.number == GETSOCKOPT and self._relay_of(call):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "ask for the peer of a socket")
        elif call.number in _GET_NAME and (relay := self._relay_of(call)) and _has_names(relay):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "ask for the address of a socket")
        elif call.number in (GETSOCKOPT, *_GET_NAME):
            answer(listener, call, None)
        else:
            return self._holds_send(listener, call)
        return True

    def _connect(self, listener: int, call: InterceptedCall) -> None:
        if (found := socket_of_call(call, self.guest.jail.pids())) is None:
            answer(listener, call, None)
        elif found[1].family == socket.AF_UNIX:
            self._connects.take(listener, call, found[1])
        else:
            found[1].close()
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "use the network")

    def _holds_send(self, listener: int, call: InterceptedCall) -> bool:
        messages = call.words[2] & 0xFFFF_FFFF if call.number == SENDMMSG else None
        if is_held := bool(sent_descriptors(call.tid, call.words[1], messages)):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "pass a descriptor")
        return is_held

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
