"""The file server's state for one open regular file."""

import fcntl
import os
from collections.abc import Callable

from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.shared_descriptions import SharedOffset
from omprotocol import linux_calls


class ServedFile:
    """A regular file that the guest has open.

    `is_restored` means that the deputy may have it open too. `late_error` is the errno of a failed write-behind write.
    `log` is set if the offset is shared with processes at home (see shared_descriptions).
    `contested` is the description whose offset processes at home may use meanwhile, if the server has that.
    `is_direct` means that the host does not cache it.
    `is_inherited` means that `fd` is the very description that processes at home have (see inherited_files).
    `is_borrowed` means that it is the one that the process had before its move, whose offset only an append may move.
    On a standing connection, `job` is the number of the job that has opened or locked it, or 0 (see job_files).
    `divert`, if set, is called instead of pwritev2(2) (see undo/held_writes).
    """

    __slots__ = (
        "appended_to", "contested", "divert", "fd", "is_borrowed", "is_direct", "is_inherited", "is_restored", "job",
        "late_error", "log", "node",
    )  # fmt: skip

    def __init__(self, fd: int, node: Inode) -> None:
        self.fd = fd
        self.node = node
        self.is_restored = self.is_borrowed = self.is_inherited = self.is_direct = False
        self.appended_to = -1  # the offset on the host after the last append
        self.contested: SharedOffset | None = None
        self.job = self.late_error = 0
        self.log: SharedOffset | None = None
        self.divert: Callable[[int, memoryview, int, int], int] | None = None

    def continues_log(self, offset: int) -> bool:
        """Whether a write at `offset` goes to the shared offset instead."""
        return self.log is not None and offset == self.log.next_offset

    def keeper_of_offset(self, on_host: int) -> int | None:
        """The descriptor that has the true offset, or None if that is `on_host`, the offset in the host's kernel.

        That kernel knows neither of other processes' writes to a log, nor where an append has landed.
        """
        if self.contested is not None and (self.log is None or self.continues_log(on_host)):
            return self.contested.fd
        return self.fd if on_host == self.appended_to else None

    def write(self, data: memoryview, offset: int, how: int) -> int:
        """Write `data` at `offset` with the RWF_* flags `how`, and return the byte count. Raises OSError.

        A sequential write to a shared log goes to the shared offset instead.
        """
        log = self.log if self.continues_log(offset) else None
        fd, at = (self.fd, offset) if log is None else (log.fd, -1)
        if is_append := log is None and bool(how & linux_calls.RWF_APPEND):
            fd, at = (self.contested or self).fd, -1
        count = _write_at(fd, data, at, how) if self.divert is None else self.divert(fd, data, at, how)
        if log is not None:
            log.next_offset = offset + count
        elif is_append:
            self.appended_to = offset + count
        return count

    def raise_late_error(self) -> None:
        """Raise the OSError of a failed write-behind write, once."""
        if self.late_error:
            error, self.late_error = self.late_error, 0
            raise OSError(error, "an earlier write failed")


def _write_at(fd: int, data: memoryview, offset: int, how: int) -> int:
    """Like pwritev2(2), but O_APPEND does not override `offset`.  A description of the process may have that flag."""
    if offset < 0 or how & linux_calls.RWF_APPEND or not (flags := fcntl.fcntl(fd, fcntl.F_GETFL)) & os.O_APPEND:
        return linux_calls.pwrite(fd, data, offset, how)
    fcntl.fcntl(fd, fcntl.F_SETFL, flags & ~os.O_APPEND)
    try:
        return linux_calls.pwrite(fd, data, offset, how)
    finally:
        fcntl.fcntl(fd, fcntl.F_SETFL, flags)
