"""The offsets that a tree shares with processes at home that may use them meanwhile.  These are *contested*.

Such an offset stays at home.  The body has the file with a mark for an offset, and is recalled before a call that would
use it (see core/offset_uses).  It may still map the file, or read and write at given positions.

The file server carries out the writes to a contested log (see migrated.mfs.server.shared_descriptions), and tells the
hooks its offset.  Any other seek in it, and a write at a given position, cause a recall.
"""

import contextlib
import os
from collections.abc import Iterable

from migrated.core import offset_uses as uses
from migrated.core.recall import Cause
from migrated.core.syscall_filter import watching_offsets
from migrated.core.syscall_rules import HOOK_PAGE_OFFSET
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.images.open_files import opened_files, with_positions
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import file_position
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor, open_flags
from migrated.probe.maps import read_status
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.relay.needless_calls import NeedlessCalls
from migrated.resources.files.messages import WatchedOffsets
from migrated.resources.interface.guest_side import Arrival, Guest
from migrated.resources.interface.return_side import ProcessReturn

_OUTPUTS = (1, 2)


class HomeOffsets:
    """Home's side.  The methods that take descriptors or images can raise OSError and ValueError."""

    def __init__(self) -> None:
        self._copies: dict[int, int] = {}
        """By mark: the shim's duplicate.  A child that is forked away has no deputy to keep the file."""
        self._marks: dict[tuple[int, int], int] = {}
        """By PID and descriptor."""
        self._logs: dict[int, list[int]] = {}

    @property
    def watched(self) -> WatchedOffsets:
        """What the guest shim is to watch."""
        return WatchedOffsets(sorted({fd for _, fd in self._marks}), self._logs)

    @property
    def is_overfull(self) -> bool:
        """Whether that is more than a jail can watch."""
        return len(self.watched.at_home) + len(self._logs) > uses.OFFSETS_MAX

    def keep(self, pid: int, fd: int) -> int:
        """Keep the offset of this descriptor at home.  Returns its mark."""
        twins = (mark for mark, copy in self._copies.items() if is_same_open_file((pid, fd), (os.getpid(), copy)))
        mark = self._marks[pid, fd] = next(twins, uses.AT_HOME_FROM + len(self._copies))
        if mark not in self._copies:
            self._copies[mark] = copy_descriptor(pid, fd)
        return mark

    def watch_log(self, entry: Descriptor) -> None:
        """Add a descriptor of a contested log."""
        self._logs.setdefault(entry.fd, []).append(entry.inode)

    def has(self, inode: int) -> bool:
        """Whether an offset of this file is contested."""
        is_log = any(inode in inodes for inodes in self._logs.values())
        return is_log or any(os.stat(copy).st_ino == inode for copy in self._copies.values())

    def with_marks(self, images: dict[str, bytes]) -> dict[str, bytes]:
        """The images of a tree that leaves home, with the marks in place of its contested offsets."""
        files = [(pid, file) for pid, files in opened_files(images).items() for file in files] if self._marks else []
        marks = {file.description: self._marks[pid, file.fd] for pid, file in files if (pid, file.fd) in self._marks}
        return with_positions(images, marks)

    def give_back(self, process: ProcessReturn) -> None:
        """In a restore in place: a descriptor with a mark gets its open file, and one without must not keep it."""
        own = {file.fd for file in process.files}
        for file in process.state.files if self._copies else ():
            if (copy := self._copies.get(file.offset)) is None:
                is_from_host = file.kind == "file" and not file.keeps_offset  # a first point is taken at home
                file.is_parted |= is_from_host and _is_among(process, file, self._copies.values())
                continue
            file.keeps_offset, file.is_parted = True, False
            if file.fd in own and not _is_among(process, file, [copy]):
                process.injected[file.fd] = copy

    def close(self) -> None:
        """Close the duplicates.  Idempotent."""
        self._marks, self._logs = {}, {}
        while self._copies:
            with contextlib.suppress(OSError):  # its file system is gone
                os.close(self._copies.popitem()[1])


def _is_among(process: ProcessReturn, file: OpenFile, copies: Iterable[int]) -> bool:
    """Whether the deputy has one of these open files at the number of `file`."""
    return any(is_same_open_file((process.state.pid, file.fd), (os.getpid(), copy)) for copy in copies)


class GuestOffsets:
    """The host's side.  Set `is_watching` while the tree's own code runs: CRIU's calls are intercepted too."""

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        self._guest = guest
        self._watched = watched = arrival.prepare.section(WatchedOffsets)
        arrival.needs.offset_watch = watching_offsets(watched.at_home, list(watched.logs))
        self.log_inodes = arrival.needs.log_inodes = frozenset[int]().union(*watched.logs.values())
        self.needless = NeedlessCalls()
        self.is_watching = False

    def begin(self, arrival: Arrival) -> None:
        """At the post-restore barrier.  Raises ValueError."""
        if self._watched.at_home and arrival.is_confined:
            raise ValueError("the shared offsets of a process with a seccomp filter cannot be watched")
        self.is_watching = bool(arrival.needs.offset_watch)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        """Returns whether the call is held for a recall.  Raises ProcessGone."""
        recall = self._examine(call) if self.is_watching else None
        if recall is None or int(read_status(call.tid)["Tgid"]) not in self._guest.jail.pids():
            return False
        self._guest.recall(listener, call, *recall)
        return True

    def _examine(self, call: InterceptedCall) -> tuple[Cause, str] | None:
        numbers = [call.integer(position) for position, calls in uses.BY_ARGUMENT.items() if call.number in calls]
        if call.integer(1) in uses.BY_COMMAND.get(call.number, ()):
            numbers.append(call.integer(0))
        reused = []
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it is not open, which the kernel reports
            for fd in filter(self._watched.at_home.__contains__, numbers):
                if file_position(call.tid, fd) >= uses.AT_HOME_FROM:
                    return _for_use(call, fd)
                reused.append(fd)
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if call.number in uses.ON_LOGS and (inodes := self._watched.logs.get(fd := call.integer(0))):
                if stat_cached(f"/proc/{call.tid}/fd/{fd}").st_ino in inodes:
                    return None if _is_answered_by_hooks(call) else _for_use(call, fd)
                reused += [fd] * (call.number != Call.LSEEK)  # the hooks repeat that after a signal
        if reused and self.needless.needs_precaution(read_status(call.tid)):
            return Cause.PRECAUTION, f"reuse the number {reused[0]} of a descriptor whose offset had stayed at home"
        return None


def _for_use(call: InterceptedCall, fd: int) -> tuple[Cause, str]:
    return Cause.NAMESPACE, f"use an offset that another process shares ({os.readlink(f'/proc/{call.tid}/fd/{fd}')})"


def _is_answered_by_hooks(call: InterceptedCall) -> bool:
    """Whether the hooks read the offset of a log, which they then correct (see translate.c)."""
    is_read = call.number == Call.LSEEK and (call.words[1], call.integer(2)) == (0, os.SEEK_CUR)
    if not is_read or call.address % PAGE_BYTES != HOOK_PAGE_OFFSET:
        return False
    return call.integer(0) in _OUTPUTS or bool(open_flags(call.tid, call.integer(0)) & os.O_APPEND)
