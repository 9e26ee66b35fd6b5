"""Hands a tree's System V IPC objects to the dump, removes home's own after the move, and restores them on return."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager

from migrated.core.reasons.returning import WhyNotBack
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.sysv.messages import ObjectsInUse, SemaphoreUndo
from migrated.resources.sysv.objects import PrivateObjects
from migrated.resources.sysv.return_side import ReturningSystemV
from migrated.resources.sysv.sem_undo import read_undo
from migrated.wire.messages import Captured, Prepare
from omprotocol.timeouts import scaled

_FREEZE_TIMEOUT_S = scaled(10.0)


class HomeSystemV(HomeSide):
    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._objects = PrivateObjects()
        self._undo = SemaphoreUndo()

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        try:
            yield
        finally:
            self._objects.close()

    def inject(self, freezer: Freezer) -> None:
        self._objects = PrivateObjects.of([one.facts for one in self.home.tree.all_processes])
        self._undo = SemaphoreUndo(read_undo(self.home.pids, freezer, self._objects.semaphores.all))
        if self._objects.semaphores.all:
            freezer.freeze(_FREEZE_TIMEOUT_S)
            until_asleep(freezer.tree)

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(self._undo if move.dumped is None else move.dumped.section(SemaphoreUndo))
        if move.dump is not None and self._objects:
            move.dump.request.system_v, move.dump.request.system_v_shown = True, self._objects.shown

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        yield
        if move is not None and move.source is None:
            self._objects.remove()

    def save_originals(self, captured: Captured, states: Mapping[int, BodyState]) -> str:
        return "System V objects" if self._objects else ""

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        in_use = back.captured.section(ObjectsInUse)
        if in_use.system_v:
            back.reasons.append(WhyNotBack.NEW_IPC_OBJECTS())
        if in_use.ipc_objects is None:
            return super().returning(back)
        return contextlib.closing(ReturningSystemV(self.home, back, self._objects, self._undo.undo))
