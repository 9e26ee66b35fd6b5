"""CPU time as a guest's node sees to it: the accounts of those who arrive, and what they have used when they go."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from migrated.core.cpu_time import Account, Times
from migrated.probe.timed_waits import innermost_tid
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.account import write_account
from migrated.resources.cputime.counters import accounts_for, used_by
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.interface import Arrival, Departure, Guest, GuestSide
from migrated.wire.messages import BodyEnded


class GuestCpuTime(GuestSide):
    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._given: dict[int, Account] = {}

    def prepare(self, arrival: Arrival) -> None:
        if arrival.prepare.section(UsedTime).used:
            arrival.needs_adjusting()

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]], *, is_confined: bool) -> None:
        self._given = accounts_for(self.guest.body, arrival.prepare.section(UsedTime).used)
        for pid, tracees in held.items():
            if (number := innermost_tid(f"/proc/{pid}")) in self._given and tracees[0].is_64_bit:
                write_account(tracees[0], number, self._given[number], may_hook=not is_confined)

    async def save(self, departure: Departure) -> None:
        if self._given:
            departure.answer.add(UsedTime(used_by(self.guest.body, self._given)))

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        here = Times(*(round(seconds * 1e9) for seconds in cpu_s))
        ended.add(TotalTime(here + self._given.get(self.guest.spec.pid, Account()).total))
