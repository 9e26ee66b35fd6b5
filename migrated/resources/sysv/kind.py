"""The resource kind for System V IPC objects that only the tree uses.

They move in CRIU's images, and home then removes its own.  CRIU does not save SEM_UNDO adjustments, so these travel in
a section.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager

from migrated.criu.dump import DumpRequest
from migrated.probe.sysv_ipc import objects, own_queues, own_semaphores, shared_memory_reasons, would_lose_objects
from migrated.probe.thread_activity import until_asleep
from migrated.probe.tree import Survey
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface import (
    Arrival,
    Check,
    Departure,
    GuestSide,
    Home,
    HomeSide,
    Move,
    Resource,
    Return,
    ReturnSide,
)
from migrated.resources.sysv.objects import PrivateObjects
from migrated.resources.sysv.sem_undo import Undo, read_undo, restore_undo
from migrated.wire.messages import Captured, Dumped, Prepare, Section
from omprotocol.timeouts import scaled

_FREEZE_TIMEOUT_S = scaled(10.0)


class SemaphoreUndo(Section):
    """The SEM_UNDO adjustments of each process, by PID at home."""

    carriers = (Prepare, Dumped)
    undo: dict[int, Undo] = {}


class ObjectsInUse(Section):
    """Whether the tree has objects that its deputies lack."""

    carriers = (Captured,)
    system_v: bool = False


class SystemVCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[str]:
        facts = [one.facts for one in tree]
        return [*shared_memory_reasons(self.pids), *own_semaphores(facts).reasons, *own_queues(facts).reasons]


class HomeSystemV(HomeSide):
    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._objects = PrivateObjects()
        self._undo = SemaphoreUndo()

    def take(self, freezer: Freezer) -> None:
        self._objects = PrivateObjects.of([one.facts for one in self.home.tree.all_processes])
        self._undo = SemaphoreUndo(read_undo(self.home.pids, freezer, self._objects.semaphores.all))
        if self._objects.semaphores.all:
            freezer.freeze(_FREEZE_TIMEOUT_S)
            until_asleep(freezer.family)

    def dumping(self, request: DumpRequest) -> AbstractContextManager[None]:
        if self._objects:
            request.system_v, request.system_v_shown = True, self._objects.shown
        return contextlib.nullcontext()

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(self._undo if move.dumped is None else move.dumped.section(SemaphoreUndo))

    def taken_over(self, move: Move) -> None:
        if move.source is None:
            self._objects.remove()

    def returning(self, back: Return) -> ReturnSide:
        return ReturningSystemV(self.home, back)


class ReturningSystemV(ReturnSide):
    def reasons(self) -> list[str]:
        return ["System V objects"] if self.back.captured.section(ObjectsInUse).system_v else []


class GuestSystemV(GuestSide):
    def prepare(self, arrival: Arrival) -> None:
        if arrival.prepare.section(SemaphoreUndo).undo:
            arrival.needs_adjusting()

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]], *, is_confined: bool) -> None:
        for pid, changes in arrival.prepare.section(SemaphoreUndo).undo.items():
            if arrival.host_pids.get(pid) in held:
                restore_undo(held[arrival.host_pids[pid]][0], changes)

    def dumping(self, departure: Departure) -> AbstractContextManager[None]:
        jail = self.guest.jail
        if sets := objects("sem", self.guest.body):
            found = read_undo(departure.pids, jail, sets)
            jail.freeze(_FREEZE_TIMEOUT_S)
            undo = {pid: found[host_pid] for pid, host_pid in departure.host_pids.items() if host_pid in found}
            departure.answer.add(SemaphoreUndo(undo))
        return contextlib.nullcontext()

    async def save(self, departure: Departure) -> None:
        if departure.states is not None:
            departure.answer.add(ObjectsInUse(would_lose_objects(departure.pids)))


SYSTEM_V = Resource("sysv", SystemVCheck, HomeSystemV, GuestSystemV)
