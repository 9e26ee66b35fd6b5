"""Reports changes of a body's name, command line and program to home."""

import asyncio
import contextlib
from collections.abc import Collection, Iterable
from typing import ClassVar

from migrated.core.errors import ProcessGone
from migrated.core.syscall_table import PR_SET_NAME
from migrated.core.x86 import Call
from migrated.deputy.cmdline import Names, read_names
from migrated.inplace.shown_program import program_start, read_running_program
from migrated.linux.procfs import innermost_id
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.sockets.sent_descriptors import read_memory
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.names.messages import NamesChanged, ProgramLasts
from omprotocol.rhythm import BEAT_S

_POLL_S = 2 * BEAT_S
_NAME_BYTES = 16


class GuestNames(GuestSide):
    """Reports the names of the processes that have deputies: at a new program or name, and by polling."""

    syscalls: ClassVar[Collection[int]] = (Call.SET_TID_ADDRESS, Call.PRCTL)  # every C library begins with the first

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._has_arrived = False
        self._reported: dict[int, Names] = {}
        self._just_told: dict[int, Names] = {}
        """What calls have told since the last poll, which may have read something older."""
        self._starts: dict[int, tuple[tuple[int, int], int]] = {}
        """By PID on this machine: the `program_start`, and how many polls have found it."""

    def at_barrier(self, arrival: Arrival) -> None:
        self._has_arrived = True  # the earlier calls are CRIU's

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._has_arrived and (call.number == Call.SET_TID_ADDRESS or call.integer(0) == PR_SET_NAME):
            for pid, names in self._read([call.tid]).items():
                if call.number == Call.PRCTL and (name := read_memory(call.tid, call.words[1], _NAME_BYTES)):
                    self._just_told[pid] = Names(name.partition(b"\0")[0], names.line).cut()
                else:
                    self._just_told[pid] = names
                self._report(pid, self._just_told[pid])
        return False

    async def run(self) -> None:
        while True:
            await self.guest.idle.next_poll(_POLL_S)
            # In a thread: a body may hold its mmap lock while it waits for home's files.
            present, programs = await asyncio.to_thread(self._poll, self.guest.jail.pids())
            for message in programs:
                self.guest.link.post(message)
            present, self._just_told = present | self._just_told, {}
            for pid, names in present.items():
                self._report(pid, names)
            self._reported = present

    def _poll(self, host_pids: Collection[int]) -> tuple[dict[int, Names], list[ProgramLasts]]:
        """A program is reported at its second poll, because showing it takes home longer than a brief one runs."""
        before, self._starts, programs = self._starts, {}, []
        for host_pid in host_pids:
            with contextlib.suppress(ProcessGone, OSError):  # its exit is reported elsewhere
                start, (known, polls) = program_start(host_pid), before.get(host_pid, (None, 0))
                polls = polls + 1 if start == known else 1
                if polls == 2 and self._has_deputy(pid := innermost_id(host_pid)):
                    programs.append(ProgramLasts(pid, read_running_program(host_pid)))
                self._starts[host_pid] = start, polls
        return self._read(host_pids), programs

    def _has_deputy(self, pid: int) -> bool:
        return pid == self.guest.spec.pid or pid in self.guest.jail.spec.start_ticks

    def _read(self, host_pids: Iterable[int]) -> dict[int, Names]:
        found = {}
        for host_pid in host_pids:
            with contextlib.suppress(ProcessGone, OSError):  # its exit is reported elsewhere
                pid = innermost_id(host_pid)
                if (
                    self._has_deputy(pid) and (names := read_names(host_pid)).line != b"\0"
                ):  # empty during an exec or exit
                    found[pid] = names
        return found

    def _report(self, pid: int, names: Names) -> None:
        if self._reported.get(pid) != names:
            self._reported[pid] = names
            self.guest.link.post(NamesChanged(pid=pid, names=names))
            self.guest.outputs.note_message()  # also for a poll, which can come before the call of a new program
