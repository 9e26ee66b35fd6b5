"""Reports changes of a body's name and command line to home."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Iterable
from typing import ClassVar

from migrated.core.errors import ProcessGone
from migrated.core.syscall_table import numbers_of
from migrated.deputy.cmdline import Names, read_names
from migrated.linux.procfs import innermost_id
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.names.messages import NamesChanged
from omprotocol.rhythm import BEAT_S

_POLL_S = 2 * BEAT_S


class GuestNames(GuestSide):
    """Reports the names of the processes that have deputies: at the start of a program, and by polling."""

    syscalls: ClassVar[Collection[int]] = numbers_of("set_tid_address")  # every C library begins with it

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._has_arrived = False
        self._reported: dict[int, Names] = {}
        self._new_programs = 0

    def at_barrier(self, arrival: Arrival) -> None:
        self._has_arrived = True  # the earlier calls are CRIU's

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._has_arrived:
            self._new_programs += 1
            self._report(self._read([call.tid]))
        return False

    async def run(self) -> None:
        while True:
            await self.guest.idle.next_poll(_POLL_S)
            before = self._new_programs
            # In a thread: a body may hold its mmap lock while it waits for home's files.
            present = await asyncio.to_thread(self._read, self.guest.jail.pids())
            if before == self._new_programs:  # or they may be older than those reported
                self._report(present)
                self._reported = present

    def _read(self, host_pids: Iterable[int]) -> dict[int, Names]:
        found = {}
        for host_pid in host_pids:
            with contextlib.suppress(ProcessGone, OSError):  # its exit is reported elsewhere
                pid = innermost_id(host_pid)
                has_deputy = pid == self.guest.spec.pid or pid in self.guest.jail.spec.start_ticks
                if has_deputy and (names := read_names(host_pid)).line != b"\0":  # empty during an exec or exit
                    found[pid] = names
        return found

    def _report(self, present: dict[int, Names]) -> None:
        for pid, names in present.items():
            if self._reported.get(pid) != names:
                self._reported[pid] = names
                self.guest.link.post(NamesChanged(pid=pid, names=names))
