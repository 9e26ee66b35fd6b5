"""Locks in the guest shim: hands those taken while away to a local guest, and says which files of a body hold one.

A restore in place cannot take a record lock over from a local guest.  Nor can it give a deputy the open file that holds
an flock(2) without releasing its record locks on that file, or find a local guest's flock(2) on a file that is only in
flight.  A precaution precedes each of these.

Before most record locks (see `unnamed_locks`), home is asked to prepare the deputy (see `lock_descriptors`).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from collections.abc import AsyncIterator, Mapping, Sequence

from migrated.core.file_locks import NONE, LockTarget
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.deputy.lock_competitors import competitors_stopped
from migrated.deputy.taken_locks import TakenLock, take_back, take_over
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.sockets.fds_in_flight import sockets_with_descriptors
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import LockedInodes, LocksAtHome
from migrated.resources.locks.unnamed_locks import CHANGES, TESTS, action_of, involves_pid, target_of, type_of


class GuestLocks(GuestSide):
    syscalls = (Call.FCNTL, Call.FLOCK)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        inodes = arrival.prepare.section(LockedInodes)
        self._record_locked = set(inodes.record_locked)
        self._any_locked = arrival.locked_inodes
        arrival.locked_inodes.update(inodes.any_locked)
        if arrival.prepare.section(LocksAtHome).record_locks:
            if not self.guest.spec.is_local_guest:  # only then is the sender a shim of this node
                raise ValueError("only a local guest can take over locks")
            arrival.needs.adjusting = True

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self.guest.spec.is_local_guest and _stays_on_host(call):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "lock a directory or a special file")
            return True
        if not self._needs_home(call):
            return False
        if target := self._target_for_deputy(call):
            self._record_locked.add(target.inode)
            self._any_locked.add(target.inode)
        self.guest.recall(listener, call, Cause.RECORD_LOCK if target else Cause.PRECAUTION, action_of(call), target)
        return True

    def _target_for_deputy(self, call: InterceptedCall) -> LockTarget | None:
        """None unless the call takes a record lock on a file of the tree's file server, and home can serve that."""
        if not self.guest.spec.is_local_guest and call.number == Call.FCNTL and call.integer(1) in CHANGES:
            with contextlib.suppress(OSError):  # closed meanwhile
                return target_of(call)
        return None

    def _needs_home(self, call: InterceptedCall) -> bool:
        is_local = self.guest.spec.is_local_guest
        with contextlib.suppress(OSError, OverflowError):  # a bad argument, which the kernel reports
            if call.number == Call.FLOCK:
                inode = stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}").st_ino
                may_be_in_flight = is_local and any(map(sockets_with_descriptors, self.guest.jail.pids()))
                return (may_be_in_flight or inode in self._record_locked) and not call.integer(1) & fcntl.LOCK_UN
            if is_local and call.integer(1) in CHANGES:
                return type_of(call) != NONE
            return call.integer(1) in (*CHANGES, *TESTS) and involves_pid(call)
        return False

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        add_unlocked(self.guest, departure)
        yield

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        section = arrival.prepare.section(LocksAtHome)
        with contextlib.ExitStack() as cleanup:
            taken: list[TakenLock] = []
            places: dict[int, tuple[Tracee, int]] = {}
            for lock, number in section.record_locks:
                cleanup.callback(os.close, fd := copy_descriptor(section.lock_holder, number))
                status = os.fstat(fd)
                taken.append(TakenLock(lock, fd, status.st_dev, status.st_ino))
                if lock.pid not in places:
                    main = held[arrival.host_pids[lock.pid]][0]
                    main.prepare()
                    cleanup.callback(main.put_back)
                    places[lock.pid] = main, cleanup.enter_context(scratch_in(main))
            with competitors_stopped([one for one in taken if not one.fits_process]), contextlib.ExitStack() as undo:
                for one in taken:
                    undo.callback(take_back, *places[one.lock.pid], one)
                    take_over(*places[one.lock.pid], one)
                undo.pop_all()


def _stays_on_host(call: InterceptedCall) -> bool:
    """Whether the call changes a lock that only the host's kernel would see.  FUSE forwards those of regular files."""
    if call.number == Call.FLOCK or call.integer(1) in CHANGES:
        with contextlib.suppress(OSError):  # a bad descriptor, which the kernel reports
            return not stat.S_ISREG(stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}").st_mode)
    return False
