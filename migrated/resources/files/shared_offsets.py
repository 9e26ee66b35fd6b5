"""Synchronizes file offsets that a body and processes at home use in turns, as parent and child do after a fork.

Each kernel has its own offset.  Processes that take turns must notify each other, so a changed offset is sent ahead of
every message that a program can observe, and at every sync point (see sync_exchange).  If both sides move an offset
with neither in between, it is no longer synchronized: a seek by the shim would disturb theirs.  For logs, see
migrated.mfs.server.shared_descriptions.

A file counts as a log if it is open write-only or as standard output or error, its offset is at the end, and it is not
locked.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import file_position
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.files.messages import OffsetMoved
from omprotocol.timeouts import scaled

_SYNCED_MAX = 16
"""Each synchronized offset adds about 15 microseconds to every observable message."""
_SEEK_TIMEOUT_S = scaled(2.0)
"""A seek waits for a read or write in progress, and all later messages wait for the seek."""


@dataclass
class _SyncedOffset:
    """One synchronized offset.  `fd` is the shim's duplicate; `told` is the last offset known to the other side."""

    fd: int
    told: int
    serial: int = 0
    is_contested: bool = False
    is_seeking: bool = False

    def offset(self) -> int:
        """The current offset, from /proc: lseek(2) would wait for a read in progress."""
        return file_position("self", self.fd)

    def follow(self, offset: int) -> bool:
        """Seek to the other side's offset, unless this side has moved too.  Returns whether it did."""
        if not self.is_contested and self.offset() == self.told:
            with contextlib.suppress(OSError, OverflowError):  # invalid offset
                self.told = os.lseek(self.fd, offset, os.SEEK_SET)
                return True
        self.is_contested = True
        return False


class _Offsets:
    def __init__(self) -> None:
        self._files: dict[int, _SyncedOffset] = {}

    def changes(self) -> Iterator[OffsetMoved]:
        """The changed offsets, to be sent before this side's next observable message."""
        for number, file in self._files.items():
            if not (file.is_contested or file.is_seeking) and (offset := file.offset()) != file.told:
                file.told = offset
                yield self._report(number, file)

    def _report(self, number: int, file: _SyncedOffset) -> OffsetMoved:
        return OffsetMoved(number, file.told)

    def close(self) -> None:
        """Stop synchronizing and close the duplicates.  Idempotent."""
        while self._files:
            with contextlib.suppress(OSError):  # its file system is gone
                os.close(self._files.popitem()[1].fd)


class HomeOffsets(_Offsets):
    """Home's side.  Each open file is identified by the first of the root's descriptors for it."""

    def __init__(self) -> None:
        super().__init__()
        self._first: dict[int, int] = {}
        self._body_offsets: dict[int, int] = {}
        self._before_body: dict[int, int] = {}
        """For each offset that has followed the body, where it was until then."""
        self._is_interleaved = False
        """Whether a process at home has moved such an offset between two moves of the body."""

    def take(self, pid: int, shared: list[Descriptor]) -> None:
        """Start synchronizing these descriptors of a frozen process.  Raises OSError."""
        self._first, self._body_offsets, self._before_body = {}, {}, {}
        for entry in shared:
            twins = (number for number in self._files if is_same_open_file((pid, number), (pid, entry.fd)))
            self._first[entry.fd] = next(twins, entry.fd)
            if self._first[entry.fd] == entry.fd and len(self._files) < _SYNCED_MAX:
                self._files[entry.fd] = _SyncedOffset(copy_descriptor(pid, entry.fd), entry.position)
                self._body_offsets[entry.fd] = entry.position

    def read_again(self) -> None:
        """Before the first body is made: processes at home may have moved the offsets since the survey.

        The body starts with a copy of the input that waits in its pipes, which may tell it of such a move.
        """
        for number, file in self._files.items():
            file.told = self._body_offsets[number] = file.offset()

    @property
    def followed(self) -> dict[int, tuple[int, int]]:
        """The offsets that a guest shim is to synchronize: descriptor -> inode number and agreed offset."""
        return {number: (os.stat(file.fd).st_ino, self._body_offsets[number]) for number, file in self._files.items()}

    def report_again(self) -> None:
        """A new host has only the acknowledged offsets, so that `changes` must repeat any later report."""
        for number, file in self._files.items():
            file.told = self._body_offsets[number]

    def unconfirmed(self) -> list[OffsetMoved]:
        """Like `changes`, with the earlier reports that the host has not acknowledged."""
        changed = {moved.fd: moved for moved in self.changes()}
        return [
            changed.get(number) or OffsetMoved(number, file.told, serial=file.serial)
            for number, file in self._files.items()
            if number in changed or not (file.is_contested or file.told == self._body_offsets[number])
        ]

    def _report(self, number: int, file: _SyncedOffset) -> OffsetMoved:
        file.serial += 1
        return OffsetMoved(number, file.told, serial=file.serial)

    def agreed(self, entry: Descriptor) -> int:
        """The last offset that home and the body both had."""
        return self._body_offsets.get(self._first.get(entry.fd, -1), entry.position)

    def apply(self, moved: OffsetMoved) -> None:
        """Apply an offset that the guest shim has reported."""
        if (file := self._files.get(moved.fd)) is None:
            return
        file.is_contested |= not moved.as_told and file.told != self._body_offsets[moved.fd]  # the two reports crossed
        if not moved.as_told:
            self._before_body.setdefault(moved.fd, file.told)
        elif moved.fd in self._before_body:
            self._is_interleaved = True
        if moved.as_told or file.follow(moved.offset):
            self._body_offsets[moved.fd] = moved.offset

    def can_rewind(self) -> bool:
        """Whether no process at home has moved an offset since the body first did."""
        return not self._is_interleaved and all(
            not self._files[number].is_contested and self._files[number].offset() == self._body_offsets[number]
            for number in self._before_body
        )

    def rewind(self) -> None:
        """After `can_rewind`: take back the body's moves.  Raises OSError."""
        for number, offset in self._before_body.items():
            os.lseek(self._files[number].fd, offset, os.SEEK_SET)


class GuestOffsets(_Offsets):
    """The host's side.  Close it only after the guest's MFS mount has ended, or closing waits for home."""

    def __init__(self) -> None:
        super().__init__()
        self._seeking = asyncio.Lock()
        self._held: dict[int, int] | None = None
        """Between `hold` and `release`: the offsets that home has reported."""

    def take(self, pid: int, followed: Mapping[int, tuple[int, int]], *, is_from_home: bool = False) -> None:
        """Start synchronizing those of `followed` that the restored body still has open.  Raises OSError.

        Processes at home may have moved an offset between the survey and the dump.  That was no move of the body.
        """
        for number, (inode, agreed) in followed.items():
            with contextlib.suppress(FileNotFoundError):
                if stat_cached(f"/proc/{pid}/fd/{number}").st_ino == inode:
                    self._files[number] = _SyncedOffset(copy_descriptor(pid, number), agreed)
                    if is_from_home:
                        os.lseek(self._files[number].fd, agreed, os.SEEK_SET)

    def __bool__(self) -> bool:
        return bool(self._files)

    async def apply(self, moved: OffsetMoved, post: Callable[[OffsetMoved], None]) -> None:
        """Apply an offset that home has reported, and acknowledge it if the seek was done."""
        if (file := self._files.get(moved.fd)) is None or 0 < moved.serial <= file.serial:
            return
        file.serial = moved.serial
        if self._held is not None:
            self._held[moved.fd] = moved.offset
            return
        async with self._seeking:
            file.is_seeking = True
            try:
                async with asyncio.timeout(_SEEK_TIMEOUT_S):
                    if await asyncio.to_thread(file.follow, moved.offset):
                        post(OffsetMoved(moved.fd, moved.offset, as_told=True))
            except TimeoutError:  # the body uses the offset at the same time
                file.is_contested = True
            file.is_seeking = False

    async def hold(self) -> None:
        """Leave the offsets of the frozen body as they are, so that its saved state has the last acknowledged ones."""
        if self._held is None:
            self._held = {}
        async with self._seeking:
            pass

    def release(self, post: Callable[[OffsetMoved], None]) -> None:
        """The body stays, and is still frozen: apply what home has reported since `hold`."""
        held, self._held = self._held or {}, None
        for number, offset in held.items():
            if self._files[number].follow(offset):
                post(OffsetMoved(number, offset, as_told=True))
