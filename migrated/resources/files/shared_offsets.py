"""File offsets that a process away and others at home move in turns, as parent and child do after a fork.

Each kernel has one of its own.  Whoever takes turns tells the other somehow, by a pipe, a socket or a signal: a new
offset goes ahead of that.  Once both sides have moved one without a word between, each keeps its own; they may be
seeking under a lock, in the middle of which nobody must seek for them.  For logs see
migrated.mfs.server.shared_descriptions.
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

_FOLLOWED_MAX = 16
"""Each costs some 15 microseconds for every word between the nodes."""


@dataclass
class _Followed:
    """`fd`: ours for the open file on this side; `told`: its offset as the other side has heard of it."""

    fd: int
    told: int
    is_contested: bool = False
    is_seeking: bool = False

    def offset(self) -> int:
        """Not by lseek(2), which waits for a read in progress."""
        return file_position("self", self.fd)

    def follow(self, offset: int) -> bool:
        """Seek, unless this side has moved it as well; whether that was done."""
        if not self.is_contested and self.offset() == self.told:
            with contextlib.suppress(OSError, OverflowError):  # no such place
                self.told = os.lseek(self.fd, offset, os.SEEK_SET)
                return True
        self.is_contested = True
        return False


class _Offsets:
    def __init__(self) -> None:
        self._files: dict[int, _Followed] = {}

    def changes(self) -> Iterator[OffsetMoved]:
        """What is to be said before a word of this side."""
        for number, file in self._files.items():
            if not (file.is_contested or file.is_seeking) and (offset := file.offset()) != file.told:
                file.told = offset
                yield OffsetMoved(number, offset)

    def close(self) -> None:
        """Follow none any more.  Idempotent."""
        while self._files:
            with contextlib.suppress(OSError):  # its file system has ended
                os.close(self._files.popitem()[1].fd)


class HomeOffsets(_Offsets):
    """Those of an original, each by the first of its descriptors."""

    def __init__(self) -> None:
        super().__init__()
        self._first: dict[int, int] = {}
        self._bodys: dict[int, int] = {}

    def take(self, pid: int, shared: list[Descriptor]) -> None:
        """Follow these descriptors of a frozen process.  Raises OSError."""
        self._first, self._bodys = {}, {}
        for entry in shared:
            twins = (number for number in self._files if is_same_open_file((pid, number), (pid, entry.fd)))
            self._first[entry.fd] = next(twins, entry.fd)
            if self._first[entry.fd] == entry.fd and len(self._files) < _FOLLOWED_MAX:
                self._files[entry.fd] = _Followed(copy_descriptor(pid, entry.fd), entry.position)
                self._bodys[entry.fd] = entry.position

    @property
    def followed(self) -> dict[int, tuple[int, int]]:
        """For a guest shim: inode and agreed offset by descriptor."""
        return {number: (os.stat(file.fd).st_ino, self._bodys[number]) for number, file in self._files.items()}

    def agreed(self, entry: Descriptor) -> int:
        """The last offset that original and body both had."""
        return self._bodys.get(self._first.get(entry.fd, -1), entry.position)

    def hear(self, moved: OffsetMoved) -> None:
        """Take a word of the guest."""
        if (file := self._files.get(moved.fd)) is None:
            return
        file.is_contested |= not moved.as_told and file.told != self._bodys[moved.fd]  # it has crossed ours
        if moved.as_told or file.follow(moved.offset):
            self._bodys[moved.fd] = moved.offset


class GuestOffsets(_Offsets):
    """Those of a body.  To be closed only when its files have ended: that waits for home otherwise."""

    def take(self, pid: int, followed: Mapping[int, tuple[int, int]]) -> None:
        """Follow what the body, which has not run yet, still has of these.  Raises OSError."""
        for number, (inode, agreed) in followed.items():
            with contextlib.suppress(FileNotFoundError):
                if stat_cached(f"/proc/{pid}/fd/{number}").st_ino == inode:
                    self._files[number] = _Followed(copy_descriptor(pid, number), agreed)

    async def hear(self, moved: OffsetMoved, post: Callable[[OffsetMoved], None]) -> None:
        """Take a word of home, and answer when the body has that offset now."""
        if (file := self._files.get(moved.fd)) is None:
            return
        file.is_seeking = True
        if await asyncio.to_thread(file.follow, moved.offset):
            post(OffsetMoved(moved.fd, moved.offset, as_told=True))
        file.is_seeking = False
