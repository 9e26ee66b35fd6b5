"""System V objects that only a process and its children use: they go with them, and home gives its own up."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from migrated.linux.libc import libc
from migrated.probe.status import ProcessFacts
from migrated.probe.sysv_ipc import IpcIds, attached_segments, own_queues, own_semaphores

_IPC_RMID = 0


@dataclass
class PrivateObjects:
    """Ids of shared memory, and of message queues and semaphores, of which some may be somebody else's."""

    segments: list[int] = field(default_factory=list)
    queues: IpcIds = field(default_factory=IpcIds)
    semaphores: IpcIds = field(default_factory=IpcIds)

    @classmethod
    def of(cls, family: Collection[ProcessFacts]) -> PrivateObjects:
        """Those of a frozen family that may move, its root first."""
        return cls(list(attached_segments(one.pid for one in family)), own_queues(family), own_semaphores(family))

    def __bool__(self) -> bool:
        return bool(self.segments or self.queues.all or self.semaphores.all)

    @property
    def shown(self) -> dict[str, list[int]]:
        """Their ids by kind, as a dump wants them."""
        return {"shm": self.segments, "msg": self.queues.all, "sem": self.semaphores.all}

    def give_up(self) -> None:
        """The copy has them now.  Memory goes when the last original that has it attached ends."""
        for number in self.segments:
            libc.shmctl(number, _IPC_RMID, None)  # what is gone needs nothing
        for number in self.queues.certain:
            libc.msgctl(number, _IPC_RMID, None)
        for number in self.semaphores.certain:
            libc.semctl(number, 0, _IPC_RMID)
