"""Recalls a guest before it uses dormant memory.

An instruction faults before it has any effect, and the tracer holds its SIGBUS back.  A system call could fail halfway,
so the jail's filter intercepts it before it begins.  A filter cannot be changed: a call that uses later memory at the
same address causes a recall too.
"""

import contextlib
import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Final

from migrated.core import memory_uses as uses
from migrated.core.dormant_memory import PLACEHOLDER_PREFIX, placeholder_number
from migrated.core.page_runs import Run
from migrated.core.recall import Cause
from migrated.core.syscall_table import TABLE, numbers_of
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.call_addresses import nested_addresses
from migrated.probe.maps import as_process_gone, maps_lines, read_status
from migrated.relay.needless_calls import NeedlessCalls
from migrated.resources.dormant_memory.messages import DormantRanges
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide

_ALWAYS_RECALLED: Final = (*uses.MAY_USE_ALL, *numbers_of("ptrace"))
"""A thread that gets another tracer would see the SIGBUS."""
_FREQUENT: Final = (*uses.VECTORED, *numbers_of("recvmsg recvmmsg"))


class GuestDormantMemory(GuestSide):
    syscalls = frozenset(TABLE)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        section = arrival.prepare.section(DormantRanges)
        self._labels = dict(enumerate(section.dormant_labels))
        self._pages = section.dormant_pages
        self._watched: Sequence[Run] = ()
        """Empty while only CRIU's code runs in the tree."""
        self._needless = NeedlessCalls()
        if section.dormant_ranges:
            arrival.needs.watched_memory = section.dormant_ranges
            arrival.memory_at_home = self._label_at

    def at_barrier(self, arrival: Arrival) -> None:
        self._watched = arrival.needs.watched_memory
        if self._watched and arrival.is_confined:
            raise ValueError("the shared memory of a process with a seccomp filter cannot be watched")
        for pid in arrival.host_pids.values() if self._pages else ():
            for line in maps_lines(pid, PLACEHOLDER_PREFIX):
                if (number := placeholder_number(line.name)) in self._pages:
                    with open(f"/proc/{pid}/map_files/{line.map_file}", "r+b") as placeholder:
                        placeholder.write(self._pages[number][:PAGE_BYTES])

    def resume(self) -> None:
        self._needless.is_counting = True

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._watched:
            return False
        if (recall := self._examine(call)) is None or not self._is_of_tree(call.tid):
            return False
        self.guest.recall(listener, call, *recall)
        return True

    def _examine(self, call: InterceptedCall) -> tuple[Cause, str] | None:
        """The cause and the name of the recall that a call needs, if any."""
        action = f"call {TABLE[call.number][0]} while its shared memory was at home"
        if call.number in _ALWAYS_RECALLED:
            return Cause.NAMESPACE, action
        direct = uses.direct_addresses(call.number, call.words)
        addresses = itertools.chain(direct, nested_addresses(call.tid, call.number, call.words))
        if (address := uses.first_within(addresses, self._watched)) is not None:
            label = self._label_at(call.tid, address)
            return (Cause.SHARED_MEMORY, label) if label else (Cause.NAMESPACE, action)
        if call.number in _FREQUENT and self._needless.needs_precaution(read_status(call.tid)):
            return Cause.PRECAUTION, action
        return None

    def _is_of_tree(self, tid: int) -> bool:
        """CRIU has the filter too."""
        return int(read_status(tid)["Tgid"]) in self.guest.jail.pids()

    def _label_at(self, tid: int, address: int) -> str:
        """The label of the memory whose placeholder is at this address, or "".  Raises ProcessGone."""
        with as_process_gone(tid):
            for line in maps_lines(tid, PLACEHOLDER_PREFIX):
                start, end = line.bounds
                if start <= address < end and (number := placeholder_number(line.name)) is not None:
                    return self._labels.get(number, "")
        return ""

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        watched, self._watched = self._watched, ()
        try:
            yield
        finally:
            self._watched = watched
