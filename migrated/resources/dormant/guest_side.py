"""Recalls a guest before it uses a dormant descriptor."""

from __future__ import annotations

import contextlib
import itertools
import struct
from collections.abc import AsyncIterator, Collection, Iterator
from typing import Final

from migrated.core import descriptor_uses as uses
from migrated.core.recall import Cause
from migrated.core.syscall_rules import INT
from migrated.core.syscall_table import entry_for
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import read_status
from migrated.probe.sockets.sent_descriptors import read_memory, sent_descriptors
from migrated.resources.dormant.messages import DormantNumbers
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide

_POLLFD: Final = struct.Struct("=i4x")
_POLLED_MAX: Final = 1 << 20


class GuestDormant(GuestSide):
    syscalls = frozenset(itertools.chain(uses.INDIRECT, *uses.BY_ARGUMENT.values()))

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        arrival.needs.watched_fds = arrival.prepare.section(DormantNumbers).dormant
        self._watched: frozenset[int] = frozenset()
        """Empty while only CRIU's code runs in the tree."""

    def at_barrier(self, arrival: Arrival) -> None:
        self._watched = frozenset(arrival.needs.watched_fds)
        if self._watched and arrival.is_confined:
            raise ValueError("the inherited descriptors of a process with a seccomp filter cannot be watched")

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        used = self._watched and self._watched.intersection(_used_by(call, self._watched))
        if not used or int(read_status(call.tid)["Tgid"]) not in self.guest.jail.pids():  # CRIU has the filter too
            return False
        action = f"call {entry_for(call.number)[0]} with its inherited descriptor {min(used)}, which had stayed at home"
        self.guest.recall(listener, call, Cause.NAMESPACE, action)
        return True

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        watched, self._watched = self._watched, frozenset()
        try:
            yield
        finally:
            self._watched = watched


def _used_by(call: InterceptedCall, watched: Collection[int]) -> Iterator[int]:
    """Descriptors that the call uses.  Only for those in `watched` is the result complete."""
    yield from (call.integer(position) for position, calls in uses.BY_ARGUMENT.items() if call.number in calls)
    if call.number in uses.MAY_USE_ANY:
        yield from watched
    elif call.number == uses.CLOSE_RANGE:
        yield from (fd for fd in watched if call.words[0] & INT <= fd <= call.words[1] & INT)
    elif call.number in (uses.SENDMSG, uses.SENDMMSG):
        messages = call.words[2] & INT if call.number == uses.SENDMMSG else None
        yield from sent_descriptors(call.tid, call.words[1], messages).fds
    elif call.number in uses.POLLS:
        array = read_memory(call.tid, call.words[0], min(call.words[1] & INT, _POLLED_MAX) * _POLLFD.size)
        yield from (fd for (fd,) in _POLLFD.iter_unpack(array[: len(array) - len(array) % _POLLFD.size]))
    elif call.number in uses.SELECTS:
        for address in filter(None, call.words[1:4]):
            bits = int.from_bytes(read_memory(call.tid, address, max(watched) // 8 + 1), "little")
            yield from (fd for fd in watched if fd < call.integer(0) and bits >> fd & 1)
