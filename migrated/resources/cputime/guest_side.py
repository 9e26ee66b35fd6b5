"""CPU time in the guest shim: writes the accounts on arrival, and reports the usage on departure and exit."""

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence

from migrated.probe.timed_waits import innermost_tid
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.account import write_account
from migrated.resources.cputime.counters import accounts_for, add_account, heads, tree_usage
from migrated.resources.cputime.hooks import has_found_clock
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.cputime.times import Account, Times
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.wire.messages import BodyEnded


class GuestCpuTime(GuestSide):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._accounts: dict[int, Account] = {}

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        self._accounts = accounts_for(self.guest.body, arrival.prepare.section(UsedTime).used)
        for pid, tracees in held.items():
            if (number := innermost_tid(f"/proc/{pid}")) in self._accounts and tracees[0].is_64_bit:
                write_account(tracees[0], number, self._accounts[number], may_hook=not arrival.is_confined)

    def adjust_program(self, tracee: Tracee) -> None:
        """An execve(2) keeps the CPU time, but not the account in the process's memory."""
        number = innermost_tid(f"/proc/{tracee.tid}")
        if number in self._accounts and tracee.is_64_bit and has_found_clock(tracee):
            write_account(tracee, number, self._accounts[number], may_hook=True)

    def correct_stat(self, pid: int, fields: list[str]) -> None:
        add_account(pid, fields)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        yield
        if self._accounts:
            used = (tree_usage(head, self._accounts) for head in heads(departure.pids))
            departure.answer.add(UsedTime({pid: usage for one in used for pid, usage in one.items()}))

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        here = Times(*(round(seconds * 1e9) for seconds in cpu_s))
        ended.add(TotalTime(here + self._accounts.get(self.guest.spec.pid, Account()).total))
