"""The System V IPC objects that only one process tree uses.  They move with it, and are then removed at home.

An id consists of an index in the kernel's table and a sequence number.  A *placeholder* with another sequence number
keeps the index free for the object's return, while the id itself is as invalid as that of any removed object.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from migrated.probe.status import ProcessStatus
from migrated.probe.sysv_ipc import IpcIds, attached_segments, own_queues, own_semaphores
from migrated.resources.sysv import control
from migrated.resources.sysv.messages import IpcKey, IpcKind, IpcObject

_SEQUENCE_BIT: Final = 1 << 30


@dataclass
class PrivateObjects:
    """The IDs of a tree's shared memory segments, message queues and semaphore sets.

    Some of the queues and sets may belong to other processes.  These stay at home, and the tree gets `copies`.
    `marked`: the segments that are to be removed with their last attachment, which CRIU forgets.
    """

    segments: list[int] = field(default_factory=list)
    queues: IpcIds = field(default_factory=IpcIds)
    semaphores: IpcIds = field(default_factory=IpcIds)
    copies: dict[IpcKey, IpcObject] = field(default_factory=dict)
    marked: set[int] = field(default_factory=set)
    _placeholders: set[IpcKey] = field(default_factory=set)

    @classmethod
    def of(cls, tree: Collection[ProcessStatus]) -> PrivateObjects:
        """Find the objects of a frozen tree that has passed the survey.  The root comes first."""
        found = cls(list(attached_segments(one.pid for one in tree)), own_queues(tree), own_semaphores(tree))
        for key in (*_keys("msg", found.queues.likely), *_keys("sem", found.semaphores.likely)):
            with contextlib.suppress(OSError):  # its owner has just removed it
                found.copies[key] = control.read_object(key)
        segments = map(control.read_object, _keys("shm", found.segments))
        found.marked = {one.id for one in segments if one.mode & control.TO_BE_REMOVED}
        return found

    def __bool__(self) -> bool:
        return bool(self.segments or self.queues.all or self.semaphores.all)

    @property
    def shown(self) -> dict[str, list[int]]:
        """The IDs by type: the only objects that CRIU is to see during the dump (`DumpRequest.system_v_shown`)."""
        return {"shm": self.segments, "msg": self.queues.all, "sem": self.semaphores.all}

    def remove(self) -> None:
        """After the move: replace home's objects by placeholders."""
        certain = _keys("msg", self.queues.certain) + _keys("sem", self.semaphores.certain)
        for key in _keys("shm", self.segments) + certain:
            self.hold_place(key)

    def hold_place(self, key: IpcKey) -> None:
        """Replace an object by a placeholder.  If that fails, the id may be taken when the tree returns."""
        with contextlib.suppress(OSError):
            control.remove(key)
            control.create(_placeholder(key), 1)
            self._placeholders.add(_placeholder(key))

    def free_place(self, key: IpcKey) -> None:
        """Remove the placeholder of an object, if it has one.  Raises OSError."""
        if _placeholder(key) in self._placeholders:
            self._placeholders.remove(_placeholder(key))
            control.remove(_placeholder(key))

    def close(self) -> None:
        """Remove all placeholders."""
        while self._placeholders:
            control.remove(self._placeholders.pop())


def _keys(kind: IpcKind, ids: list[int]) -> list[IpcKey]:
    return [(kind, number) for number in ids]


def _placeholder(key: IpcKey) -> IpcKey:
    return key[0], key[1] ^ _SEQUENCE_BIT
