"""Gives a returning tree the descriptions through which its file server has written for it (see deputy.open_writers).

A file is opened anew if it is uncertain which description is whose, as when two placed jobs write to it.
"""

import contextlib
import os
from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from migrated.deputy.open_writers import OpenWriters, Writer
from migrated.inplace.shared_descriptions import Holder
from migrated.linux.procfs import read_mount_ids
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.resources.interface.return_side import ProcessReturn

_Opened = tuple[int, str, int]
"""Inode number, link in /proc and flags."""


class ReturnedWriters:
    """Those of the tree of `pid`.  `server`: the PID of its file server.  Call `close` before the tree runs."""

    def __init__(self, pid: int, server: int | None) -> None:
        self._pid, self._server = pid, server
        self._copies: dict[Writer, int] = {}
        self._offsets: dict[int, int] = {}

    def keep_all(self) -> None:
        """Copy the descriptions now, since the server is about to end."""
        self._copy(self._served.all())

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        """Choose descriptions for the files that the deputies lack, and for shared mappings."""
        wanting: dict[_Opened, dict[Holder, list[tuple[ProcessReturn, OpenFile]]]] = defaultdict(dict)
        kept: dict[int, list[Holder]] = defaultdict(list)
        for process in tree:
            pid, files = process.state.pid, {file.fd: file for file in process.files}
            present = {(entry.fd, entry.inode, entry.access) for entry in process.present}
            for file in process.files:
                if file.kind != "file" or not (access := file.flags & os.O_ACCMODE):
                    continue
                first = files.get(file.twin, file)
                if file.fd in process.injected:
                    kept[file.inode].append((os.getpid(), process.injected[file.fd]))
                elif (first.fd, file.inode, access) in present and not first.is_parted:
                    kept[file.inode].append((pid, first.fd))
                else:
                    opened = file.inode, file.link, file.flags & (os.O_ACCMODE | os.O_SYNC)
                    wanting[opened].setdefault(file.shared or (pid, file.twin), []).append((process, file))
            self._match_mappings(process)
        for opened, descriptions in wanting.items():
            free = {one: fd for one, fd in self._usable(*opened).items() if not _is_among(fd, kept[opened[0]])}
            if len(free) == len(descriptions) and (len(free) == 1 or not any(one.locks for one in free)):
                for fd, descriptors in zip(free.values(), descriptions.values(), strict=True):
                    for process, file in descriptors:
                        process.injected[file.fd], self._offsets[fd] = fd, file.offset

    def set_offsets(self) -> None:
        """Raises OSError."""
        for fd, offset in self._offsets.items():
            os.lseek(fd, offset, os.SEEK_SET)

    def close(self) -> None:
        """Idempotent."""
        while self._copies:
            os.close(self._copies.popitem()[1])

    def _match_mappings(self, process: ProcessReturn) -> None:
        """A mapping has no offset, so any description will do that does not carry a lock into it."""
        for one in process.state.mappings:
            if one.is_shared and one.is_file and "w" in one.flags:
                for writer, fd in self._usable(one.inode, one.name, os.O_RDWR).items():
                    if not writer.locks:
                        process.mapped[one.name] = fd

    def _usable(self, inode: int, link: str, flags: int) -> dict[Writer, int]:
        """The descriptions of this file, each with the shim's copy."""
        served = [one for one in self._served.of(inode, flags) if one.is_at(link) and not one.has_record_lock]
        self._copy(served)
        is_usable = all(one in self._copies and one.mount_id in self._mount_ids for one in served)
        return {one: self._copies[one] for one in served if is_usable}

    def _copy(self, writers: list[Writer]) -> None:
        for writer in set(writers) - self._copies.keys():
            with contextlib.suppress(OSError):  # closed just now
                self._copies[writer] = writer.copy()

    @cached_property
    def _served(self) -> OpenWriters:
        return OpenWriters([] if self._server is None else [self._server])

    @cached_property
    def _mount_ids(self) -> set[int]:
        """CRIU could not dump a description in any other mount (see mfs.server.home_mounts)."""
        return read_mount_ids(self._pid)


def _is_among(fd: int, holders: list[Holder]) -> bool:
    return any(is_same_open_file((os.getpid(), fd), holder) for holder in holders)
