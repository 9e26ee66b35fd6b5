"""Reads the memfds of a returning tree on the host, and recreates them at home with their contents.

A deleted file of which the tree has written a copy in its host's memory (deleted.py) comes home as a memfd too.
"""

import contextlib
import fcntl
import os
import stat
from collections.abc import Iterable, Mapping

from migrated.core.deleted_suffix import DELETED
from migrated.images.ghost_files import is_written_copy
from migrated.inplace.attachments import Attachments
from migrated.inplace.sparse_file import data_in
from migrated.linux.private_uid import swapped
from migrated.probe.maps import SHARED_ANONYMOUS
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.files.messages import MemfdState
from omprotocol import linux_calls

PREFIX = "/memfd:"


def is_in_memory(link: str) -> bool:
    """Whether the contents of the body's file with this link in /proc come home with the captured state."""
    return link.startswith(PREFIX) or is_written_copy(link)


def read_memfds(
    states: Mapping[int, BodyState],
    most_bytes: int,
    attachments: Attachments | None = None,
    in_flight: Iterable[OpenFile] = (),
) -> list[MemfdState]:
    """Read the memfds of a stopped tree.  Without `attachments`, stop at the first that exceeds `most_bytes` in all.

    `states` is keyed by PID on this machine.  `in_flight`: descriptors of this process.
    """
    links = {one.inode: (one.link, f"/proc/self/fd/{one.fd}") for one in in_flight if is_in_memory(one.link)}
    for pid, state in states.items():
        for file in state.files:
            if is_in_memory(file.link):
                links[file.inode] = file.link, f"/proc/{pid}/fd/{file.fd}"
        for one in state.mappings:
            if is_in_memory(one.name) and one.name != SHARED_ANONYMOUS:
                links.setdefault(one.inode, (one.name, f"/proc/{pid}/map_files/{one.start:x}-{one.end:x}"))
    found: list[MemfdState] = []
    for inode, (name, link) in links.items():
        with contextlib.suppress(OSError):
            memory = os.open(link, os.O_RDONLY | os.O_CLOEXEC)
            try:
                status, parts = os.fstat(memory), []
                for part in data_in(memory, 0, status.st_size) if attachments is None else ():
                    parts.append(part)
                    most_bytes -= len(part[1])
                    if most_bytes < 0:
                        return found
                plain = (os.path.basename(name) if is_written_copy(name) else name.removeprefix(PREFIX)).removesuffix(
                    DELETED
                )
                seals, mode = fcntl.fcntl(memory, linux_calls.F_GET_SEALS), stat.S_IMODE(status.st_mode)
                number = 0 if attachments is None else attachments.add(plain, memory)
                owner = swapped(status.st_uid), status.st_gid
                found.append(MemfdState(inode, plain, status.st_size, seals, parts, mode, *owner, number))
            finally:
                os.close(memory)
    return found


def create_memfd(own: MemfdState, attachments: Attachments) -> int:
    """Create a memfd with the same contents, owner, mode and seals, and return its descriptor.  Raises OSError."""
    memory = attachments.take(own.attachment, own.name)
    try:
        os.ftruncate(memory, own.size_bytes)
        for offset, data in own.parts:
            os.pwrite(memory, data, offset)
        os.fchown(memory, own.uid, own.gid)
        os.fchmod(memory, own.mode)  # before sealing: F_SEAL_EXEC would forbid it
        fcntl.fcntl(memory, linux_calls.F_ADD_SEALS, own.seals)
    except BaseException:
        os.close(memory)
        raise
    return memory


class NewMemfds:
    """The recreated memfds of a tree.  The constructor raises OSError.  Call `close` in the end."""

    def __init__(self, states: Iterable[MemfdState], attachments: Attachments) -> None:
        self._fds = {one.inode: create_memfd(one, attachments) for one in states}
        self._handed_out: set[int] = set()

    def open(self, inode: int, flags: int, *, is_mapping: bool) -> int | None:
        """A new descriptor for the memfd that had this inode number, if there is one.  Raises OSError.

        The open file from memfd_create(2) does not count as a writer for execve(2), unlike one opened through /proc.
        It is therefore used for mappings, and for the first description that is open for reading and writing.
        """
        if inode not in self._fds:
            return None
        if flags & os.O_ACCMODE == os.O_RDWR and (is_mapping or inode not in self._handed_out):
            if not is_mapping:
                self._handed_out.add(inode)
                fcntl.fcntl(self._fds[inode], fcntl.F_SETFL, flags)
            return os.dup(self._fds[inode])
        return os.open(f"/proc/self/fd/{self._fds[inode]}", flags | os.O_CLOEXEC)

    def close(self) -> None:
        """Idempotent."""
        while self._fds:
            os.close(self._fds.popitem()[1])
