"""Locks in the guest shim: hands those taken while away to a local guest, and says which files of a body hold one."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Mapping, Sequence

from migrated.deputy.lock_competitors import competitors_stopped
from migrated.deputy.taken_locks import TakenLock, take_back, take_over
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import LocksAtHome


class GuestLocks(GuestSide):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        if arrival.prepare.section(LocksAtHome).record_locks:
            if self.guest.spec.root != "local":  # only then is the sender a shim of this node
                raise ValueError("only a local guest can take over locks")
            arrival.needs.adjusting = True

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
