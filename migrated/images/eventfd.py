"""Restore eventfds that are semaphores (EFD_SEMAPHORE) or whose count exceeds 32 bits.

CRIU would drop the flag and truncate the count.  It does not dump the flag, so that is added to the images after the
dump.  For the restore, such an eventfd is created here and passed in.  CRIU accepts that only for regular files, so the
images then describe it as one.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from migrated.images.image import FILES, edit, edit_files, files_of_type, images_of, read, read_first
from migrated.images.messages import Entry, FdType, FileEntry
from migrated.images.processes import tasks
from migrated.linux import kernel_features
from migrated.linux.procfs import fdinfo_field
from migrated.linux.syscalls import copy_descriptor
from omprotocol import linux_calls

_SEMAPHORE = os.EFD_SEMAPHORE
"""The mark in the dumped flags.  It equals O_WRONLY, which an eventfd never has."""


def mark_semaphores(images_dir: str) -> None:
    """Mark the eventfds in the images that are semaphores.

    The dumped processes must still exist, frozen, under the PIDs in the images.  Raises ValueError, OSError.
    """
    with edit_files(images_dir, "efd") as eventfds:
        if not eventfds:
            return
        semaphores = {file_id for task in tasks(images_dir) for file_id in _semaphores_of(images_dir, task.pid)}
        for eventfd in eventfds:
            if eventfd.id in semaphores:
                eventfd.flags |= _SEMAPHORE


def make_semaphores(images_dir: str) -> dict[str, int]:
    """Create the eventfds that are marked or have a large count.

    Returns them by their `--inherit-fd` key.  The caller owns them and must pass all to the restore.
    Raises ValueError, OSError.
    """
    made: dict[str, int] = {}
    files: dict[int, Entry] = {}
    with edit(Path(images_dir, FILES)) as entries:
        for eventfd in files_of_type(entries, "efd"):
            if eventfd.flags & _SEMAPHORE or eventfd.counter >> 32:
                key = f"semaphore:[{eventfd.id}]"
                made[key] = os.eventfd(0, os.EFD_CLOEXEC | eventfd.flags & (_SEMAPHORE | os.O_NONBLOCK))
                os.eventfd_write(made[key], eventfd.counter)
                files[eventfd.id] = _as_regular_file(eventfd, f"/{key}".encode())
        entries[:] = [files.get(entry.id, entry) for entry in entries]
    for table in images_of(images_dir, "fdinfo-") if files else ():
        with edit(table) as descriptors:
            for descriptor in descriptors:
                if descriptor.id in files:
                    descriptor.type = FdType.REG
    return made


def counts_as_semaphore(pid: int, fd: int) -> bool:
    """Whether this eventfd of a frozen or stopped process is a semaphore.  Raises OSError.

    It cannot probe the kernel's feature: in a jail's subreaper, /proc/self shows the guest's parent at home.
    """
    shown = fdinfo_field(pid, fd, "eventfd-semaphore")
    if shown and not kernel_features.is_switched_off(kernel_features.Feature.EVENTFD_SEMAPHORE_INFO):
        return shown == "1"
    counter = copy_descriptor(pid, fd)
    try:
        return _reads_one_at_a_time(counter, int(fdinfo_field(pid, fd, "eventfd-count"), 16))
    finally:
        os.close(counter)


def _reads_one_at_a_time(counter: int, count: int) -> bool:
    """Test whether a read takes only 1 from the eventfd.  A count below 2 is raised first; the count is restored."""
    added = 2 if count < 2 else 0
    if added:
        os.eventfd_write(counter, added)
    taken = _take(counter)
    if taken < added:
        _take(counter)
    elif taken > added:
        os.eventfd_write(counter, taken - added)
    return taken == 1


def _take(counter: int) -> int:
    """Read the eventfd without blocking, whatever the flags of the open file are."""
    return int.from_bytes(linux_calls.pread(counter, 8, -1, linux_calls.RWF_NOWAIT), "little")


def _semaphores_of(images_dir: str, pid: int) -> Iterator[int]:
    """The ids of the open files of `pid` that are semaphores."""
    ids = Path(images_dir, f"ids-{pid}.img")
    if not ids.exists():
        return  # a zombie
    for descriptor in read(Path(images_dir, f"fdinfo-{read_first(ids).files_id}.img")):
        if descriptor.type == FdType.EVENTFD:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process was killed
                if counts_as_semaphore(pid, descriptor.fd):
                    yield descriptor.id


def _as_regular_file(eventfd: Entry, name: bytes) -> Entry:
    file = {"id": eventfd.id, "flags": eventfd.flags & ~_SEMAPHORE, "pos": 0, "fown": eventfd.fown, "name": name}
    return FileEntry(type=FdType.REG, id=eventfd.id, reg=file)
