"""Restores and saves the SEM_UNDO adjustments of a guest, and describes its objects for a restore in place."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import get_args

from msgspec.structs import replace

from migrated.inplace.attachments import Attachments
from migrated.probe.sysv_ipc import has_objects, namespace_of, objects
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.sysv import control
from migrated.resources.sysv.messages import IpcKind, ObjectsInUse, SemaphoreUndo
from migrated.resources.sysv.sem_undo import read_undo, restore_undo, undo_of
from omprotocol.timeouts import scaled

_FREEZE_TIMEOUT_S = scaled(10.0)


class GuestSystemV(GuestSide):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        if arrival.prepare.section(SemaphoreUndo).undo:
            arrival.needs.adjusting = True

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        for pid, changes in arrival.prepare.section(SemaphoreUndo).undo.items():
            if arrival.host_pids.get(pid) in held:
                restore_undo(held[arrival.host_pids[pid]][0], changes)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        jail = self.guest.jail
        if departure.attachments is not None:
            _describe(departure, departure.attachments)
        elif departure.states is not None:
            departure.answer.add(ObjectsInUse(has_objects(departure.pids[0])))
        elif sets := objects("sem", self.guest.body):
            found = read_undo(departure.pids, jail, sets)
            jail.freeze(_FREEZE_TIMEOUT_S)
            undo = {pid: found[host_pid] for pid, host_pid in departure.host_pids.items() if host_pid in found}
            departure.answer.add(SemaphoreUndo(undo))
        yield


def _describe(departure: Departure, attachments: Attachments) -> None:
    """Add all objects of the tree's own namespace to the answer.  Raises OSError, ProcessGone."""
    states = departure.states or {}
    with namespace_of(departure.pids[0]), contextlib.ExitStack() as lent:
        found = [control.read_object((kind, number)) for kind in get_args(IpcKind) for number in objects(kind)]
        for one in found:
            if one.kind == "shm":
                with control.opened_segment(one) as (fd, rest):
                    one.attachment, one.parts = attachments.add("", fd), [rest.raw]
            elif one.kind == "sem":  # reading the adjustments takes the right to change the values
                lent.callback(control.set_access, one)
                control.set_access(replace(one, mode=0o666))
        if sets := [one.id for one in found if one.kind == "sem"]:
            departure.answer.add(SemaphoreUndo({states[pid].pid: undo_of(departure.held[pid], sets) for pid in states}))
    segments = {one.id for one in found if one.kind == "shm"}
    attached = {
        state.pid: [one for one in state.mappings if one.name.startswith("/SYSV") and one.inode in segments]
        for state in states.values()
    }
    departure.answer.add(ObjectsInUse(ipc_objects=found, attached=attached))
