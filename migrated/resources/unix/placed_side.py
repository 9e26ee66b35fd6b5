"""Unix sockets of a placed process.  Inherited connections are relayed, and pairs within the tree just work.

A relayed connection has no names on the host, so asking for those that it has at home causes a recall.

Reaching for any other socket, or passing a descriptor, causes a recall.  That holds for a missing socket too: its
client may start the server next, as an orphan that could not come home.  The exception is a missing socket of a name
service, which the C library tries in most programs that look up a user.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import SENDMMSG, SENDMSG, InterceptedCall, answer
from migrated.probe.sockets.sent_descriptors import names_destination, read_memory, sent_descriptors
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by
from migrated.relay.guest_end import GuestRelay
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.unix.guest_side import report_closed_connections
from migrated.resources.unix.internal import read_sockets
from migrated.resources.unix.messages import InternalSockets
from migrated.resources.unix.peer_emulation import GETSOCKOPT
from migrated.wire.messages import Captured
from migrated.wire.relay_spec import RelaySpec
from omprotocol.rhythm import BEAT_S, next_beat

CONNECT, SENDTO = 42, 44
_GET_NAME: Final = (51, 52)  # getsockname, getpeername
_ADDRESS_ARGUMENT: Final = {CONNECT: 1, SENDTO: 4}
"""The length follows it."""
_ADDRESS_BYTES: Final = 110
_FAMILY: Final = int(socket.AF_UNIX).to_bytes(2, "little")
_NAME_SERVICES: Final = ("/run/nscd/", "/var/run/nscd/", "/run/systemd/userdb/", "/var/lib/sss/")


class PlacedUnix(GuestSide, PendingSyscalls):
    relayed = ("unix",)
    syscalls = (CONNECT, SENDTO, SENDMSG, SENDMMSG, GETSOCKOPT, *_GET_NAME)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        GuestSide.__init__(self, guest, arrival)
        PendingSyscalls.__init__(self)
        self.emulators.append(self)
        self._links: set[str] = set()
        """What /proc shows for the relayed sockets."""
        self._named: set[str] = set()
        if specs := [spec for spec in arrival.prepare.relays if spec.kind == "unix"]:
            sockets = guest.cleanup.enter_context(contextlib.closing(JailSockets(os.getpid())))
            for spec in specs:
                self._add_relay(spec, sockets)

    def _add_relay(self, spec: RelaySpec, sockets: JailSockets) -> None:
        if spec.listens or spec.socket_type == socket.SOCK_DGRAM:
            raise ValueError("only a connection can be relayed to a placed process")
        body, ours = sockets.pair(spec.socket_type, Credentials(*spec.peer))
        self._links.add(link := f"socket:[{os.fstat(body.fileno()).st_ino}]")
        if any((*spec.paths, *spec.abstract)):
            self._named.add(link)
        self.guest.relays.by_number[spec.relay] = relay = GuestRelay(spec, body.detach(), link)
        relay.connect(ours, sockets, self.guest.post_output)

    async def run(self) -> None:
        while self._links:
            await next_beat(BEAT_S)
            self.guest.relays.release_closed_sockets(self.guest.jail.pids)
            report_closed_connections(self.guest.relays)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number in _ADDRESS_ARGUMENT:
            self._begin(listener, partial(self._reach, call), "address")
        elif call.number == GETSOCKOPT and _link_of(call) in self._links:
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "ask for the peer of a socket")
        elif call.number in _GET_NAME and _link_of(call) in self._named:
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
        action = await asyncio.to_thread(_action_at_home, call)
        if action is None:
            answer(listener, call, None)
        else:
            with contextlib.suppress(ProcessGone):
                self.guest.recall(listener, call, Cause.SYSTEM_CALL, action)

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


def _action_at_home(call: InterceptedCall) -> str | None:
    """What the call does with its address, if that needs home.  Blocks."""
    at = _ADDRESS_ARGUMENT[call.number]
    address = read_memory(call.tid, call.words[at], max(0, min(call.integer(at + 1), _ADDRESS_BYTES)))
    family, name = address[:2], address[2:]
    if int.from_bytes(family, "little") in (socket.AF_INET, socket.AF_INET6):  # only javac has such a socket here
        return "use the network"
    found = _socket_at_home(call.tid, name) if family == _FAMILY and name else None
    return None if found is None else f"reach the socket {found}"


def _socket_at_home(tid: int, name: bytes) -> str | None:
    """A unix address as text, unless it is that of a name service which home lacks.  Blocks."""
    if name.startswith(b"\0"):
        return "@" + os.fsdecode(name[1:].rstrip(b"\0"))
    path = os.fsdecode(name.partition(b"\0")[0])
    if not path.startswith(_NAME_SERVICES):
        return path
    try:
        os.close(open_as_seen_by(tid, AT_FDCWD, path))
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError:
        return path  # unknown, so let home decide
    return path
