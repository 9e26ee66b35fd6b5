"""System V IPC objects in a restore in place: the deputies create them again, with their old ids."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.x86 import Call
from migrated.inplace.own_pages import move_pages
from migrated.inplace.restore_tree import TreeRestore
from migrated.inplace.sparse_file import data_in
from migrated.ptrace.guard_regions import set_guards
from migrated.ptrace.process_state import BodyState
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.sysv import control
from migrated.resources.sysv.messages import IpcKey, IpcObject, ObjectsInUse, SemaphoreUndo
from migrated.resources.sysv.objects import PrivateObjects
from migrated.resources.sysv.sem_undo import Undo, give_undo

_SETALL: Final = 17
_READ_ONLY: Final = 0o10000


class ReturningSystemV(ReturnSide):
    """`left`: the objects with which the tree has left, and `undo` its adjustments at that time, by PID."""

    def __init__(self, home: Home, back: Return, left: PrivateObjects, undo: Mapping[int, Undo]) -> None:
        super().__init__(home, back)
        self._left = left
        in_use = back.captured.section(ObjectsInUse)
        self._attached, self._undo = in_use.attached, back.captured.section(SemaphoreUndo).undo
        self._objects = {one.key: one for one in in_use.ipc_objects or ()}
        self._created: list[IpcKey] = []
        adjusted = {("sem", number) for sets in (*undo.values(), *self._undo.values()) for number in sets}
        self._used_copies = [
            key for key, one in left.copies.items() if self._objects.get(key) != one or key in adjusted
        ]
        for key in left.copies.keys() - self._used_copies:
            del self._objects[key]
        for state in back.states:  # `fill` attaches the segments over inaccessible memory
            starts = {one.start for one in self._attached.get(state.pid, ())}
            state.mappings = [
                replace(one, flags="---p", offset=0, inode=0, name="") if one.start in starts else one
                for one in state.mappings
            ]

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        held = restore.held
        try:
            for key in self._used_copies:
                self._take_over(key)
            for one in self._objects.values():
                self._create(one, next(iter(held.values())))
            for state in self.back.states:
                self._join(held[state.pid], state)
            for one in self._objects.values():
                control.set_access(one)
                if one.kind == "shm" and (one.mode & control.TO_BE_REMOVED or one.id in self._left.marked):
                    control.remove(one.key)
        except OSError as error:
            raise InPlaceRestoreFailed(self.home.pid, str(error)) from error

    def close(self) -> None:
        """Call this after the deputies have been turned back, if the restore has failed."""
        for key in () if self.back.is_home else self._created:
            self._left.hold_place(key)

    def _take_over(self, key: IpcKey) -> None:
        """The tree has used its copy of an object, so the original was its own."""
        with contextlib.suppress(OSError):  # it has been removed
            if control.read_object(key) != self._left.copies[key]:
                raise InPlaceRestoreFailed(self.home.pid, f"another process uses its System V object {key[1]}")
        self._left.hold_place(key)
        del self._left.copies[key]

    def _create(self, one: IpcObject, main: Tracee) -> None:
        """The deputy makes the calls, since the kernel records who has created an object and who has used it last."""
        self._left.free_place(one.key)
        control.create(one.key, one.size, main.call)
        self._created.append(one.key)
        _lend(one, main)
        if one.kind == "shm":
            self._fill_segment(one)
            return
        with scratch_in(main, max(map(len, one.parts), default=control.TYPE_BYTES)) as scratch:
            if one.kind == "msg":  # even an empty queue must show that it is the tree's
                main.write(scratch, (1).to_bytes(control.TYPE_BYTES, "little"))
                main.call(Call.MSGSND, one.id, scratch, 0, control.NO_WAIT)
                main.call(Call.MSGRCV, one.id, scratch, 0, 0, control.NO_WAIT)
            for part in one.parts:
                main.write(scratch, part)
                if one.kind == "msg":
                    main.call(Call.MSGSND, one.id, scratch, len(part) - control.TYPE_BYTES, control.NO_WAIT)
                else:
                    main.call(Call.SEMCTL, one.id, 0, _SETALL, scratch)

    def _fill_segment(self, one: IpcObject) -> None:
        source = self.back.attachments.take(one.attachment, "")
        with open(source, "rb"), control.opened_segment(one) as (fd, rest):
            for offset, data in data_in(source, 0, one.size):
                os.pwrite(fd, data, offset)
            rest.raw = b"".join(one.parts)

    def _join(self, main: Tracee, state: BodyState) -> None:
        """Give one process its attachments, which may be parts of segments, and its adjustments."""
        for mapping in self._attached.get(state.pid, ()):
            _lend(segment := self._objects["shm", mapping.inode], main)
            may_write = "w" in mapping.flags or state.wishes.may_write(mapping.start)
            whole = main.call(Call.SHMAT, segment.id, 0, 0 if may_write else _READ_ONLY)
            move_pages(main, whole + mapping.offset, mapping.end - mapping.start, mapping.start)
            main.call(Call.MUNMAP, whole, segment.size)
            main.call(Call.MPROTECT, mapping.start, mapping.end - mapping.start, mapping.protection)
        if state.guards:  # those in a segment have gone with the memory that it has replaced
            set_guards(main, state.guards)
        if undo := self._undo.get(state.pid):
            for number in undo:
                _lend(self._objects["sem", number], main)
            give_undo(main, undo)


def _lend(one: IpcObject, main: Tracee) -> None:
    """Let this deputy's user alone use the object, and a queue hold all its messages."""
    room = max(one.size, sum(map(len, one.parts)), 1)
    control.set_access(replace(one, uid=main.call(Call.GETEUID), mode=0o600, size=room))
