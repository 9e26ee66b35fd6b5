"""The System V IPC objects that only one process tree uses.  They move with it, and are then removed at home."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from migrated.linux.libc import libc
from migrated.probe.status import ProcessStatus
from migrated.probe.sysv_ipc import IpcIds, attached_segments, own_queues, own_semaphores

_IPC_RMID = 0


@dataclass
class PrivateObjects:
    """The IDs of a tree's shared memory segments, message queues and semaphore sets.

    Some of the queues and sets may belong to other processes; only the `certain` ones are removed.
    """

    segments: list[int] = field(default_factory=list)
    queues: IpcIds = field(default_factory=IpcIds)
    semaphores: IpcIds = field(default_factory=IpcIds)

    @classmethod
    def of(cls, tree: Collection[ProcessStatus]) -> PrivateObjects:
        """Find the objects of a frozen tree that has passed the survey.  The root comes first."""
        return cls(list(attached_segments(one.pid for one in tree)), own_queues(tree), own_semaphores(tree))

    def __bool__(self) -> bool:
        return bool(self.segments or self.queues.all or self.semaphores.all)

    @property
    def shown(self) -> dict[str, list[int]]:
        """The IDs by type: the only objects that CRIU is to see during the dump (`DumpRequest.system_v_shown`)."""
        return {"shm": self.segments, "msg": self.queues.all, "sem": self.semaphores.all}

    def remove(self) -> None:
        """Remove home's objects after the move.  A segment disappears when its last attachment does."""
        for number in self.segments:
            libc.shmctl(number, _IPC_RMID, None)  # fails harmlessly if it is gone
        for number in self.queues.certain:
            libc.msgctl(number, _IPC_RMID, None)
        for number in self.semaphores.certain:
            libc.semctl(number, 0, _IPC_RMID)
