"""Emulates getsockopt(SO_PEERCRED).  On a host, the kernel would name the shim or CRIU as the peer."""

import asyncio
import contextlib
import struct
from typing import Final

from migrated.linux.seccomp_notify import InterceptedCall, answer, still_waits
from migrated.relay.ends import Post
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.unix.details import CREDENTIALS
from migrated.resources.unix.messages import Peer, PeerReply, PeerRequest

GETSOCKOPT: Final = 55
_LENGTH: Final = struct.Struct("i")


class PeerEmulation(PendingSyscalls):
    """The peers of one guest's connections."""

    def __init__(self, post: Post) -> None:
        super().__init__()
        self._post = post
        self._asked: dict[int, asyncio.Future[Peer | None]] = {}
        self.known: dict[str, Peer] = {}
        """By link: the peers of the connections that the tree brought along."""

    def take(self, listener: int, call: InterceptedCall, link: str, relay: int | None) -> bool:
        """Answer the call for the socket `link`; False leaves it to the kernel.  `relay`: its relay, if it has one."""
        if relay is not None:
            self._begin(listener, lambda own: self._ask(own, call, relay), "peer")
        elif link in self.known:
            _answer(listener, call, self.known[link])
        return relay is not None or link in self.known

    def replied(self, reply: PeerReply) -> None:
        """Home has answered a request."""
        if (asked := self._asked.pop(reply.relay, None)) is not None:
            asked.set_result(reply.peer)

    async def _ask(self, listener: int, call: InterceptedCall, relay: int) -> None:
        if relay not in self._asked:
            self._asked[relay] = asyncio.get_running_loop().create_future()
            self._post(PeerRequest(relay=relay))
        peer = None
        try:
            peer = await asyncio.shield(self._asked[relay])  # as long as the guest lives, which its lease limits
        finally:
            _answer(listener, call, peer)


def _answer(listener: int, call: InterceptedCall, peer: Peer | None) -> None:
    error = None  # the kernel reports a bad argument
    with contextlib.suppress(OSError, ValueError), open(f"/proc/{call.tid}/mem", "r+b", buffering=0) as memory:
        memory.seek(call.words[4])
        (room,) = _LENGTH.unpack(memory.read(_LENGTH.size).ljust(_LENGTH.size, b"\xff"))
        if peer is not None and room >= 0 and still_waits(listener, call):
            value = CREDENTIALS.pack(*peer)[:room]
            for address, data in ((call.words[3], value), (call.words[4], _LENGTH.pack(len(value)))):
                memory.seek(address)
                memory.write(data)
            error = 0
    answer(listener, call, error)
