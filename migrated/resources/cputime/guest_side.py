"""CPU time in the guest shim: writes the accounts on arrival, and reports the usage on departure and exit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from migrated.probe.timed_waits import innermost_tid
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.account import write_account
from migrated.resources.cputime.counters import accounts_for, tree_usage
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.cputime.times import Account, Times
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.wire.messages import BodyEnded


class GuestCpuTime(GuestSide):
    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._accounts: dict[int, Account] = {}

    def prepare(self, arrival: Arrival) -> None:
        if arrival.prepare.section(UsedTime).used:
            arrival.needs_adjusting()

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]], *, is_confined: bool) -> None:
        self._accounts = accounts_for(self.guest.body, arrival.prepare.section(UsedTime).used)
        for pid, tracees in held.items():
            if (number := innermost_tid(f"/proc/{pid}")) in self._accounts and tracees[0].is_64_bit:
                write_account(tracees[0], number, self._accounts[number], may_hook=not is_confined)

    async def save(self, departure: Departure) -> None:
        if self._accounts:
            departure.answer.add(UsedTime(tree_usage(self.guest.body, self._accounts)))

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        here = Times(*(round(seconds * 1e9) for seconds in cpu_s))
        ended.add(TotalTime(here + self._accounts.get(self.guest.spec.pid, Account()).total))
