"""The record locks that a file server holds for its guest, as open file description (OFD) locks.

Several owners can use one open file of the guest, and the kernel tells OFD locks apart by description. So each owner
gets its own description of each file. Nothing here waits for a lock.
"""

import fcntl
import os

from migrated.core.file_locks import NONE, OFD_GETLK, OFD_SETLK, from_kernel, to_kernel
from migrated.core.lock_ranges import Ranges, with_range, without_range
from migrated.mfs.protocol.fuse_structs import LOCK_OUT, LockIn
from migrated.mfs.server.open_file import ServedFile

OwnerAndFile = tuple[int, tuple[int, int]]
"""A lock owner id from the host's kernel, and a file's device and inode."""


class _Record:
    __slots__ = ("fd", "files", "pid", "ranges")

    def __init__(self, fd: int, pid: int) -> None:
        self.fd = fd
        self.pid = pid
        self.ranges: Ranges = []
        self.files: set[ServedFile] = set()


class RecordLocks:
    """The record locks of one connection."""

    def __init__(self) -> None:
        self._records: dict[OwnerAndFile, _Record] = {}

    def __contains__(self, place: OwnerAndFile) -> bool:
        return place in self._records

    def holders(self) -> dict[int, int]:
        """The descriptors that hold locks, and the guest's PID of each owner."""
        return {record.fd: record.pid for record in self._records.values()}

    def descriptors_of(self, file: ServedFile) -> list[int]:
        """The descriptors that hold locks which were taken through this open file."""
        return [record.fd for record in list(self._records.values()) if file in record.files]

    def adopt(self, place: OwnerAndFile, file: ServedFile, lock: LockIn, fd: int) -> None:
        """Take over a lock that `fd` already holds, for the owner and file in `place`. Takes ownership of `fd`."""
        record = self._records.get(place)
        if record is None:
            record = self._records[place] = _Record(fd, lock.pid)
        else:
            os.close(fd)
        record.files.add(file)
        record.ranges = with_range(record.ranges, lock.start, lock.end)

    def change(self, place: OwnerAndFile, file: ServedFile, lock: LockIn) -> None:
        """Acquire, convert or release a lock. Raises OSError, EAGAIN on a conflict."""
        record, is_unlock = self._records.get(place), lock.type == NONE
        if record is None:
            if is_unlock:
                return
            mode = fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE
            fd = os.open(str(file.fd), mode | os.O_CLOEXEC)  # the working directory is /proc/self/fd
            record = _Record(fd, lock.pid)
            self._records[place] = record
        try:
            fcntl.fcntl(record.fd, OFD_SETLK, to_kernel(lock.type, lock.start, lock.end))
            record.files.add(file)
            record.ranges = (without_range if is_unlock else with_range)(record.ranges, lock.start, lock.end)
        finally:
            if not record.ranges:
                self.drop(place)

    def test(self, place: OwnerAndFile, file: ServedFile, lock: LockIn) -> bytes:
        """The body of a GETLK reply, which describes the conflicting lock if there is one. Raises OSError."""
        record = self._records.get(place)
        fd = file.fd if record is None else record.fd
        kind, start, end, pid = from_kernel(fcntl.fcntl(fd, OFD_GETLK, to_kernel(lock.type, lock.start, lock.end)))
        return LOCK_OUT.pack(start, end, kind, max(pid, 0))

    def drop(self, place: OwnerAndFile) -> None:
        """Release all of an owner's locks on a file."""
        record = self._records.pop(place, None)
        if record is not None:
            os.close(record.fd)

    def released(self, file: ServedFile) -> None:
        """Release the locks taken through an open file after its last close."""
        for place in [place for place, record in self._records.items() if file in record.files]:
            self.drop(place)

    def close(self) -> None:
        """Release all locks."""
        for place in list(self._records):
            self.drop(place)
