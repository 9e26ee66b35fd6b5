"""What the shims tell each other about System V IPC objects."""

from __future__ import annotations

from migrated.resources.sysv.sem_undo import Undo
from migrated.wire.messages import Captured, Dumped, Prepare, Section


class SemaphoreUndo(Section):
    """The SEM_UNDO adjustments of each process, by PID at home."""

    carriers = (Prepare, Dumped)
    undo: dict[int, Undo] = {}


class ObjectsInUse(Section):
    """Whether the tree has objects that its deputies lack."""

    carriers = (Captured,)
    system_v: bool = False
