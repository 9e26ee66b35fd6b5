"""Recalls a guest before it uses a dormant descriptor, and tells home which ones it has closed.

A seccomp filter cannot be changed, so the calls on a later file with the number of a closed one are intercepted too.
"""

import asyncio
import contextlib
import fcntl
import itertools
import struct
from collections.abc import AsyncIterator, Collection, Iterator
from typing import Final

from migrated.core import descriptor_uses as uses
from migrated.core import offset_uses
from migrated.core.recall import Cause
from migrated.core.syscall_rules import INT, decide, is_intercepted, is_of_hooks
from migrated.core.syscall_table import POLLS_OPTION, STATS_OPTION, entry_for
from migrated.core.x86 import Call
from migrated.linux.procfs import fdinfo_field
from migrated.linux.seccomp_notify import STATS, STATX, InterceptedCall, answer
from migrated.probe.maps import read_status
from migrated.probe.sockets.sent_descriptors import read_memory, sent_descriptors
from migrated.relay.needless_calls import NeedlessCalls
from migrated.resources.dormant.messages import DormantClosed, DormantNumbers
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.wire.messages import Message

_POLLFD: Final = struct.Struct("=i4x")
_POLLED_MAX: Final = 1 << 20
_POLL_S: Final = 0.05


class GuestDormant(GuestSide):
    syscalls = frozenset(itertools.chain(uses.INDIRECT, *uses.BY_ARGUMENT.values()))

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        arrival.needs.watched_fds = arrival.prepare.section(DormantNumbers).dormant
        self._watched: frozenset[int] = frozenset()
        """Empty while only CRIU's code runs in the tree."""
        self._mark = arrival.prepare.section(DormantNumbers).dormant_mark
        self._closing: set[int] = set()
        """The placeholders that the root may have closed, until home has been told that all processes have."""
        self._is_closing = asyncio.Event()
        self._needless = NeedlessCalls()

    def at_barrier(self, arrival: Arrival) -> None:
        self._watched = frozenset(arrival.needs.watched_fds)
        if self._watched and arrival.is_confined:
            raise ValueError("the inherited descriptors of a process with a seccomp filter cannot be watched")
        self._note_closing(self._watched - self._placeholders(self.guest.body, self._watched))

    def resume(self) -> None:
        self._needless.is_counting = True

    async def run(self) -> None:
        while await self._is_closing.wait():
            await asyncio.sleep(_POLL_S)
            for message in self.updates():
                self.guest.link.post(message)
            if not self._closing:
                self._is_closing.clear()

    def updates(self) -> list[Message]:
        if not (closed := self._closing & self._watched):
            return []
        for pid in (pids := set(self.guest.jail.pids())):
            closed -= self._placeholders(pid, closed)
        if not closed or not pids.issuperset(self.guest.jail.pids()):  # a new child may have them
            return []
        self._closing -= closed
        return [DormantClosed(sorted(closed))]

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._watched:
            return False
        if (recall := self._examine(call)) is not None:
            self.guest.recall(listener, call, *recall)
        elif _is_intercepted_anyway(call):
            return False
        else:
            answer(listener, call, None)
        return True

    def _examine(self, call: InterceptedCall) -> tuple[Cause, str] | None:
        """The cause and the action of the recall that a call needs, if any."""
        used, closed = (self._watched.intersection(find(call, self._watched)) for find in (_used_by, _closed_by))
        if not used and not closed:
            return None
        status = read_status(call.tid)
        if (pid := int(status["Tgid"])) not in self.guest.jail.pids():  # CRIU has the filter too
            return None
        if dormant := self._placeholders(call.tid, used):
            name = entry_for(call.number)[0]
            return (
                Cause.NAMESPACE,
                f"call {name} with its inherited descriptor {min(dormant)}, which had stayed at home",
            )
        if pid == self.guest.body:
            self._note_closing(self._placeholders(call.tid, closed))
        named = () if call.number in uses.INDIRECT else used | closed
        reused = [fd for fd in named if _count_of(call.tid, fd) not in (None, self._mark)]
        if reused and self._needless.needs_precaution(status):
            return (
                Cause.PRECAUTION,
                f"reuse the number {min(reused)} of an inherited descriptor that had stayed at home",
            )
        return None

    def _placeholders(self, tid: int, numbers: Collection[int]) -> set[int]:
        return {fd for fd in numbers if _count_of(tid, fd) == self._mark}

    def _note_closing(self, numbers: Collection[int]) -> None:
        if numbers:
            self._closing.update(numbers)
            self._is_closing.set()

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        watched, self._watched = self._watched, frozenset()
        try:
            yield
        finally:
            self._watched = watched


def _count_of(tid: int, fd: int) -> int | None:
    """The count of an eventfd, 0 for any other file, and None if the descriptor is not open."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return int(fdinfo_field(tid, fd, "eventfd-count") or "0", 16)
    return None


def _is_intercepted_anyway(call: InterceptedCall) -> bool:
    """Whether the other kinds may expect this call.  The hooks translate the result of their own stat calls."""
    if call.number in STATS and is_of_hooks(call.words, call.address):
        return False
    if call.number in offset_uses.CALLS:
        return True
    options = [STATS_OPTION, POLLS_OPTION]
    return is_intercepted(decide(entry_for(call.number)[1], call.words, (), options))


def _closed_by(call: InterceptedCall, watched: Collection[int]) -> Iterator[int]:
    """Like `_used_by`, for the descriptors that the call may close."""
    if call.number in (uses.CLOSE, uses.DUP2, uses.DUP3):
        yield call.integer(0 if call.number == uses.CLOSE else 1)
    elif call.number == uses.CLOSE_RANGE:
        yield from (fd for fd in watched if call.words[0] & INT <= fd <= call.words[1] & INT)
    elif call.number in uses.EXECS:
        yield from watched


def _used_by(call: InterceptedCall, watched: Collection[int]) -> Iterator[int]:
    """Descriptors whose open files the call uses.  Only for those in `watched` is the result complete."""
    if call.number == uses.CLOSE or (call.number == Call.FCNTL and call.integer(1) in (fcntl.F_GETFD, fcntl.F_SETFD)):
        return
    if call.number == STATX and not call.integer(3) and is_of_hooks(call.words, call.address):
        return  # `peek` of translate.c, as before a close
    positions = [0] if call.number in (uses.DUP2, uses.DUP3) else uses.BY_ARGUMENT
    yield from (call.integer(position) for position in positions if call.number in uses.BY_ARGUMENT[position])
    if call.number in uses.MAY_USE_ANY:
        yield from watched
    elif call.number in (uses.SENDMSG, uses.SENDMMSG):
        messages = call.words[2] & INT if call.number == uses.SENDMMSG else None
        yield from sent_descriptors(call.tid, call.words[1], messages)
    elif call.number in uses.POLLS:
        array = read_memory(call.tid, call.words[0], min(call.words[1] & INT, _POLLED_MAX) * _POLLFD.size)
        yield from (fd for (fd,) in _POLLFD.iter_unpack(array[: len(array) - len(array) % _POLLFD.size]))
    elif call.number in uses.SELECTS:
        for address in filter(None, call.words[1:4]):
            bits = int.from_bytes(read_memory(call.tid, address, max(watched) // 8 + 1), "little")
            yield from (fd for fd in watched if fd < call.integer(0) and bits >> fd & 1)
