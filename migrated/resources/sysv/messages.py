"""What the shims tell each other about System V IPC objects."""

from __future__ import annotations

from typing import Literal

import msgspec

from migrated.probe.maps import Mapping
from migrated.resources.sysv.sem_undo import Undo
from migrated.wire.messages import Captured, Dumped, Prepare, Section

IpcKind = Literal["shm", "sem", "msg"]
IpcKey = tuple[IpcKind, int]
"""The kind and the id of an object."""


class IpcObject(msgspec.Struct):
    """One object.  `size`: the bytes of a segment, the semaphores of a set, or the bytes that a queue may hold.

    `parts`: the values of a set as GETALL gives them, each message of a queue with its type, or what follows a segment
    in its last page.  `attachment` has the contents of a segment.
    """

    kind: IpcKind
    id: int
    uid: int
    gid: int
    mode: int
    size: int
    parts: list[bytes] = []
    attachment: int = 0

    @property
    def key(self) -> IpcKey:
        return self.kind, self.id


class SemaphoreUndo(Section):
    """The SEM_UNDO adjustments of each process, by PID at home."""

    carriers = (Prepare, Dumped, Captured)
    undo: dict[int, Undo] = {}


class ObjectsInUse(Section):
    """The objects of a returning tree, or None if the host cannot describe them.  `system_v`: it then has some.

    `attached`: the mappings of segments, by PID.
    """

    carriers = (Captured,)
    system_v: bool = False
    ipc_objects: list[IpcObject] | None = None
    attached: dict[int, list[Mapping]] = {}
