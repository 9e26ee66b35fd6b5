"""Restores and saves the SEM_UNDO adjustments of a guest."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence

from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.sysv_ipc import objects, would_lose_objects
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.sysv.messages import ObjectsInUse, SemaphoreUndo
from migrated.resources.sysv.sem_undo import read_undo, restore_undo
from omprotocol.timeouts import scaled

_FREEZE_TIMEOUT_S = scaled(10.0)
_SEMTIMEDOP = 220


class GuestSystemV(GuestSide):
    syscalls = (Call.SEMOP, _SEMTIMEDOP)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._may_have_undo = bool(arrival.prepare.section(SemaphoreUndo).undo)
        if self._may_have_undo:
            arrival.needs.adjusting = True

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        """Only notes the call.  A local guest uses home's semaphores, whose SEM_UNDO values cannot be read."""
        self._may_have_undo = True
        return False

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        for pid, changes in arrival.prepare.section(SemaphoreUndo).undo.items():
            if arrival.host_pids.get(pid) in held:
                restore_undo(held[arrival.host_pids[pid]][0], changes)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        jail = self.guest.jail
        if departure.states is not None:
            departure.answer.add(ObjectsInUse(would_lose_objects(departure.pids, may_have_undo=self._may_have_undo)))
        elif sets := objects("sem", self.guest.body):
            found = read_undo(departure.pids, jail, sets)
            jail.freeze(_FREEZE_TIMEOUT_S)
            undo = {pid: found[host_pid] for pid, host_pid in departure.host_pids.items() if host_pid in found}
            departure.answer.add(SemaphoreUndo(undo))
        yield
