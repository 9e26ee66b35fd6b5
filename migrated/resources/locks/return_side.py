"""Hands the locks taken while away over to the deputies in a return in place.

A lock that a deputy holds through an open file description goes with that description to wherever the tree has it now:
under another number, only in a child, or only in flight.
"""

import os
from collections.abc import Container, Sequence

from msgspec.structs import replace

from migrated.core.file_locks import FLOCK, POSIX, READ, WRITE, FileLock, holder_number
from migrated.core.reasons.returning import WhyNotBack
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.taken_locks import TakenLock, close_taken_locks
from migrated.images.open_files import DumpedFile
from migrated.inplace.fd_diff import SEEKABLE_KINDS
from migrated.inplace.shared_descriptions import Holder, with_first_holder
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.locks.messages import IN_FLIGHT, WithoutFlock

_MODE = os.O_ACCMODE | os.O_PATH
_MAPPED = -1
"""Stands for the descriptor of an open file that only a mapping refers to."""


class ReturningLocks(ReturnSide):
    """Takes ownership of the locks `taken`."""

    def __init__(self, home: Home, back: Return, taken: list[TakenLock]) -> None:
        super().__init__(home, back)
        self._taken = taken

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        followed: list[Holder] = []
        for lock in [lock for process in tree for lock in read_file_locks(process.state.pid) if lock.kind != POSIX]:
            if not any(is_same_open_file((lock.pid, lock.fd), other) for other in followed):
                followed.append((lock.pid, lock.fd))
                self._follow(lock, tree)
        self.back.locked_in_flight = {one.lock.fd: one.fd for one in self._taken if one.lock.pid == IN_FLIGHT}
        for process in tree:
            _keep_record_locked(process)
            locks = (with_first_holder(one, process.inherited) for one in self._taken)
            process.locks += [one for one in locks if one.lock.pid == process.state.pid and one.lock.fd != _MAPPED]
            holders = {one.inode: one.fd for one in self._taken if one.lock.fd == _MAPPED}
            process.mapped |= {one.name: holders[one.inode] for one in process.state.mappings if one.inode in holders}

    def _follow(self, lock: FileLock, tree: Sequence[ProcessReturn]) -> None:
        """Treat a deputy's lock as taken away by each process that now has its description under a new number."""
        at_home = {(process.state.pid, one.fd): one for process in tree for one in process.present}
        own = at_home[lock.pid, lock.fd]
        alike = {holder for holder, one in at_home.items() if one.inode == own.inode}
        holders = {holder for holder in alike if is_same_open_file(holder, (lock.pid, lock.fd))}
        others = (alike - holders) | {(one.lock.pid, one.lock.fd) for one in self._taken if one.lock.kind == FLOCK}
        descriptions: dict[Holder, set[Holder]] = {}
        for state in self.back.states:
            for file in state.files:
                if (file.kind in SEEKABLE_KINDS, file.inode, file.flags & _MODE) == (True, own.inode, own.access):
                    descriptions.setdefault(file.shared or (state.pid, file.twin), set()).add((state.pid, file.fd))
        numbers = {holder_number(*one) for one in holders}
        named, inherited = _answered(self.back, READ, numbers), _answered(self.back, READ, {0})
        descriptions |= {holder: {holder} for holder in named if holder[0] == IN_FLIGHT}
        found = [one for one in descriptions.values() if one & named][:1]
        found = found or [one for one in descriptions.values() if one & holders][:1]
        found = found or [one for one in descriptions.values() if one & inherited and not one & others]
        found = found or [one for one in descriptions.values() if not one & others]
        if len(found) > 1:
            raise NotInPlace(self.home.pid, [WhyNotBack.UNKNOWN_LOCK()])
        # A deputy with a record lock duplicates its own descriptor instead, since an injection would release that lock.
        staying = {pid for pid, fd in holders.intersection(*found) if _has_record_lock(pid, alike)}
        firsts = {(one.state.pid, file.fd) for one in tree for file in one.files if file.twin == file.fd}
        for pid, fd in found[0] - holders if found else ():
            if pid == IN_FLIGHT or ((pid, fd) in firsts and pid not in staying):
                moved = replace(lock, pid=pid, fd=fd, kind=FLOCK)
                self._taken.append(TakenLock(moved, copy_descriptor(lock.pid, lock.fd), own.device, own.inode))

    def let_go(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the shim's duplicates.  Idempotent."""
        taken, self._taken = self._taken, []
        close_taken_locks(taken)


def _keep_record_locked(process: ProcessReturn) -> None:
    """An injected descriptor, such as that of a shared log, would release the deputy's record locks on its file."""
    numbers = {lock.fd for lock in read_file_locks(process.state.pid) if lock.kind == POSIX}
    locked = {(one.inode, one.target) for one in process.present if one.fd in numbers}
    for file in process.files:
        if (file.inode, file.link) in locked:
            process.injected.pop(file.fd, None)


def _has_record_lock(pid: int, descriptors: Container[Holder]) -> bool:
    return any(lock.kind == POSIX and (pid, lock.fd) in descriptors for lock in read_file_locks(pid))


def _answered(back: Return, kind: int, numbers: Container[int]) -> set[Holder]:
    """The body's descriptors for which FLOCK_QUERY has given this type and one of these offsets."""
    answers = back.captured.section(WithoutFlock).lock_holders
    return {(pid, fd) for pid, fd, its_kind, number in answers if its_kind == kind and number in numbers}


def captured_files(back: Return) -> dict[int, list[DumpedFile]]:
    """The regular files that each returning process has open.  A mapping counts if no descriptor can hold a lock."""
    section = back.captured.section(WithoutFlock)
    unlocked = set(section.without_flock)
    held_by = {(pid, fd): number for pid, fd, kind, number in section.lock_holders if kind == WRITE}
    files = {
        state.pid: [
            DumpedFile(
                *(one.fd, one.link, one.twin, one.flags, one.inode),
                has_no_flock=(state.pid, one.fd) in unlocked,
                flock_fd=held_by.get((state.pid, one.fd), -1),
            )
            for one in state.files
            if one.kind == "file"
        ]
        for state in back.states
    }
    lockable = {one.inode for opened in files.values() for one in opened if not one.has_no_flock}
    for state in back.states:
        mapped = {one.inode: one.name for one in state.mappings if one.inode and one.inode not in lockable}
        files[state.pid] += [DumpedFile(_MAPPED, name, _MAPPED, os.O_ACCMODE, inode) for inode, name in mapped.items()]
    in_flight = {fd: number for (pid, fd), number in held_by.items() if pid == IN_FLIGHT}
    files[IN_FLIGHT] = [DumpedFile(fd, "", fd, 0, flock_fd=number) for fd, number in in_flight.items()]
    return files
