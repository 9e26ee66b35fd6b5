"""Regular files in the guest shim: shared offsets, tmpfiles, dirty mappings, fstatfs and epoll_ctl."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from functools import partial

from migrated.core import offset_uses
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import EPOLL_CTL, FSTATFS, InterceptedCall, answer
from migrated.mfs.server.directory_notices import DIRECTORY
from migrated.mfs.server.shared_descriptions import FILES_MAX
from migrated.resources.files.epoll_emulation import epoll_error, watches_mounts
from migrated.resources.files.fstatfs_emulation import FstatfsEmulator
from migrated.resources.files.long_writes import WRITEV, would_be_torn
from migrated.resources.files.memfd import read_memfds
from migrated.resources.files.messages import FilePlan, MemoryFiles
from migrated.resources.files.msync import write_back
from migrated.resources.files.shared_offsets import GuestOffsets
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide


class GuestFiles(GuestSide):
    syscalls = (FSTATFS, EPOLL_CTL, *offset_uses.CALLS)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._offsets = GuestOffsets(guest, arrival)
        self._file_systems = FstatfsEmulator()
        self.emulators.append(self._file_systems)
        plan = arrival.prepare.section(FilePlan)
        self._file_systems.kinds, self._file_systems.facts = plan.file_systems, plan.mount_facts
        arrival.needs.tracked = plan.tracked

    def at_barrier(self, arrival: Arrival) -> None:
        plan = arrival.prepare.section(FilePlan)
        self._offsets.begin(arrival)
        if plan.has_tmpfiles:
            arrival.in_background(partial(asyncio.to_thread, _open_tmpfiles, f"/proc/{self.guest.jail.init_pid}/root"))

    def resume(self) -> None:
        self._offsets.needless.is_counting = True
        self.guest.link.pause_sync_points(is_paused=False)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number == WRITEV and would_be_torn(call, self._offsets.log_inodes):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "write many buffers to a common file")
        elif call.number in offset_uses.CALLS:
            return self._offsets.intercept(listener, call)
        elif call.number == FSTATFS:
            self._file_systems.take(listener, call)
        elif watches_mounts(call):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "watch the mount table")
        elif (error := epoll_error(call, self._file_systems.kinds)) is not None:
            answer(listener, call, error)
        else:
            return False
        return True

    async def frozen(self) -> None:
        self.guest.link.pause_sync_points(is_paused=True)

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        await asyncio.to_thread(write_back, departure.pids)
        yield

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        if departure.states is not None:
            memfds = read_memfds(departure.states, departure.room_bytes, departure.attachments, departure.unheld)
            departure.answer.add(MemoryFiles(memfds))
        was_watching, self._offsets.is_watching = self._offsets.is_watching, False
        try:
            yield
        finally:
            self._offsets.is_watching = was_watching


def _open_tmpfiles(root: str) -> None:
    """Register the tree's O_TMPFILE files with the host's kernel, so that they can still be linked.

    The file server answers each O_TMPFILE open in the special directory DIRECTORY with the next of these files.
    """
    directory = os.open(f"{root}/{DIRECTORY.decode()}", os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        with contextlib.suppress(FileNotFoundError):
            for _ in range(FILES_MAX):
                os.close(os.open(".", os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, dir_fd=directory))
    finally:
        os.close(directory)
