"""Open files of sysfs and of cgroups, such as the `cpu.max` that the Go runtime reads every second.

A host has other files of these names, or none.  So the shim keeps a duplicate of each open file, and the file server
offers it under an *alias*, a numbered name in KERNEL_DIRECTORY.  Every read goes to the original open file, in which
the kernel keeps the text that a partial read has begun.  At home the process gets that open file back.
"""

import contextlib
import os
import select
from collections.abc import Iterable, Iterator

from migrated.core.fuse_root import KERNEL_DIRECTORY
from migrated.core.reasons.staying import Why
from migrated.images.open_files import opened_files, with_path
from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.server.shared_descriptions import FILES_MAX, SharedDescriptions
from migrated.probe.fdinfo import descriptor_locks
from migrated.probe.fds import Descriptor
from migrated.probe.mounts import kernel_file_systems
from migrated.probe.tree import Survey
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.resources.interface.check import Tables
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home_side import Images
from omprotocol.reason import Reason

_ALIASES = f"/{KERNEL_DIRECTORY}/"
_FIRST_PAUSE_S = 2.0
Holder = tuple[int, int]
"""A PID and a descriptor number."""


def is_alias(path: str) -> bool:
    """Whether a guest's file of this path is one of home's kernel files."""
    return path.startswith(_ALIASES)


def kernel_file_reasons(pid: int, entry: Descriptor, file_system: str) -> list[Reason]:
    """Why a descriptor on a kernel file system cannot be served.  `file_system` is empty for one that never is."""
    if not file_system or entry.kind != "file" or entry.flags & os.O_PATH:
        return [Why.KERNEL_FILE(fd=entry.fd, path=entry.target)]
    if entry.access != os.O_RDONLY:
        return [Why.KERNEL_FILE_WRITTEN(fd=entry.fd, path=entry.target)]
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # closed meanwhile
        if any(descriptor_locks(pid, entry.fd)):
            return [Why.KERNEL_FILE_LOCKED(fd=entry.fd, path=entry.target)]
    return []


class KernelFiles:
    """The kernel files of the tree of `pid`.  All methods may raise OSError; those that take images also ValueError."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._shared = SharedDescriptions()
        self._fds: list[int] = []
        """The shim's duplicates.  The index of each is the name of its alias."""
        self._aliases: dict[Holder, str] = {}
        """The descriptors that are real kernel files in the next images, by their PIDs there."""
        self._ignoring: set[Holder] = set()
        self._ignored: set[int] = set()
        """The duplicates whose pending notification calls for no recall."""
        self._due_s, self._pause_s = 0.0, _FIRST_PAUSE_S
        self.file_systems: dict[str, str] = {}
        """The file system type of each alias."""

    def note_ignored(self, tree: Survey) -> None:
        """While the tree still runs: note the notifications that it leaves pending, as for a file it has never read."""
        self._ignoring.clear()
        for pid, entry, _ in _servable({one.facts.pid: one.descriptors for one in tree.all_processes}):
            with contextlib.suppress(OSError), open(copy_descriptor(pid, entry.fd), "rb", buffering=0) as file:
                if _notified([file.fileno()]):
                    self._ignoring.add((pid, entry.fd))

    def take(self, tree: Survey) -> None:
        """Duplicate the kernel files of a tree that is frozen at home.  Raises CannotMove if there are too many."""
        self._take({one.facts.pid: one.descriptors for one in tree.all_processes})
        ignored = {self._fd_of(self._aliases[holder]) for holder in self._ignoring & self._aliases.keys()}
        self._ignored = _notified(ignored)

    def with_aliases(self, images: Images) -> Images:
        """The images, with the files that were last taken under their aliases."""
        aliases, self._aliases = self._aliases, {}
        for pid, files in opened_files(images).items() if aliases else ():
            for file in files:
                if alias := aliases.get((pid, file.fd)):
                    images = with_path(images, {file.description}, alias)
        return images

    def for_server(self) -> list[int]:
        """In a file server that is still root: its own duplicates, in the order of the aliases."""
        return [file.fd for file in self._shared.for_server()]

    def to_inject(self, files: Iterable[OpenFile]) -> dict[int, int]:
        """For a restore in place: the body's descriptor of each alias -> the shim's descriptor to inject."""
        return {file.fd: self._fd_at(file.link, file.offset) for file in files if is_alias(file.link)}

    @property
    def has_files(self) -> bool:
        return bool(self._fds)

    def is_recall_due(self, now_s: float) -> bool:
        """Whether poll(2) reports a change of one of the files, which it cannot do on a host.

        If the process stays away all the same, this is true again after ever longer pauses.
        """
        notified = _notified(self._fds)
        self._ignored &= notified
        if notified == self._ignored:
            self._due_s, self._pause_s = 0.0, _FIRST_PAUSE_S
            return False
        if now_s < self._due_s:
            return False
        self._due_s, self._pause_s = now_s + self._pause_s, 2 * self._pause_s
        return True

    def close(self) -> None:
        """Close the duplicates.  Idempotent."""
        self._shared.close()
        self._fds, self._aliases, self._ignored, self.file_systems = [], {}, set(), {}

    def _take(self, tables: Tables) -> None:
        self._aliases = {}
        for pid, entry, file_system in _servable(tables):
            alias = f"{_ALIASES}{self._index_of(pid, entry.fd)}"
            self._aliases[innermost_id(pid), entry.fd] = alias
            self.file_systems[alias] = file_system

    def _index_of(self, pid: int, number: int) -> int:
        for index, fd in enumerate(self._fds):
            if is_same_open_file((pid, number), (os.getpid(), fd)):
                return index
        if len(self._fds) == FILES_MAX:
            raise CannotMove(self._pid, [Why.MANY_KERNEL_FILES(limit=FILES_MAX)])
        self._fds.append(self._shared.add(copy_descriptor(pid, number)).fd)
        return len(self._fds) - 1

    def _fd_of(self, alias: str) -> int:
        if alias not in self.file_systems:  # the name has come from another node
            raise FileNotFoundError(f"process {self._pid} left with no file {alias}")
        return self._fds[int(alias.removeprefix(_ALIASES))]

    def _fd_at(self, alias: str, offset: int) -> int:
        """The duplicate for `alias`, set to `offset`.  That does not disturb a file server, which uses pread(2)."""
        fd = self._fd_of(alias)
        if os.lseek(fd, 0, os.SEEK_CUR) != offset:
            os.lseek(fd, offset, os.SEEK_SET)
        return fd


def _servable(tables: Tables) -> Iterator[tuple[int, Descriptor, str]]:
    """PID, descriptor and file system type of each kernel file that a file server can serve."""
    file_systems = kernel_file_systems()
    for pid, entries in tables.items():
        for entry in entries:
            if (file_system := file_systems.get(entry.device)) and not kernel_file_reasons(pid, entry, file_system):
                yield pid, entry, file_system


def _notified(fds: Iterable[int]) -> set[int]:
    """Those of `fds` whose file has reported a change since it was last read, or was never read."""
    poll = select.poll()
    for fd in fds:
        poll.register(fd, select.POLLPRI)
    return {fd for fd, _ in poll.poll(0)}
