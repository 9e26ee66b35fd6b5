"""Chooses the open files, mapped files and working directories of a returning tree that the shim must inject.

Those are the ones that a deputy could not open by their paths (held_files.py), and memfds, whose contents arrive with
the captured state.
"""

import contextlib
import os
from collections.abc import Callable, Hashable, Iterable
from functools import partial

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.linux.credentials import Credentials, acting_as
from migrated.probe.maps import Mapping, read_layout
from migrated.probe.other_holders import identity
from migrated.probe.paths import LONG_PATH, usable_path
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.files.held_files import HeldFiles
from migrated.resources.files.memfd import NewMemfds, is_in_memory

_PERMISSIONS = {os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK, os.O_RDWR: os.R_OK | os.W_OK}
_DIRECTORY = os.O_PATH | os.O_DIRECTORY


def may_open(user: Credentials, path: str, flags: int) -> bool:
    """Whether the user could open `path` with these flags."""
    wanted = os.F_OK if flags & os.O_PATH else _PERMISSIONS.get(flags & os.O_ACCMODE, os.F_OK)
    with acting_as(user):
        return os.access(path, wanted, effective_ids=True)


class InjectedFiles:
    """The shim's descriptors for one tree.  Call `close` once they have been injected; it closes `memfds` too."""

    def __init__(self, user: Credentials, held: HeldFiles, memfds: NewMemfds) -> None:
        self._user, self._held, self._memfds = user, held, memfds
        self._opened: dict[Hashable, int] = {}
        self._by_path: set[tuple[str, int, int, Credentials | None]] = set()
        """Path, inode number, access mode and user of the mapped files that the deputies open themselves."""

    def descriptor_for(self, file: OpenFile) -> int | None:
        """The descriptor for the body's `file`, at the same offset; None if it is not held."""
        flags, description = file.flags & ~PATH_ONLY_FLAGS, file.shared or file.twin
        if file.kind == "directory":
            flags |= file.flags & os.O_DIRECTORY
            ours = self._once((file.link, description), partial(self._held.open_named, file.link, flags))
        elif file.kind == "device":
            with acting_as(self._user):
                return self._once((file.link, description), partial(os.open, file.link, flags | os.O_CLOEXEC))
        else:
            ours = self._open(file.link, file.inode, flags, description)
        if ours is not None and not file.flags & os.O_PATH:
            os.lseek(ours, file.offset, os.SEEK_SET)
        return ours

    def mapped_files(self, state: BodyState, user: Credentials | None) -> tuple[list[Mapping], dict[str, int]]:
        """The process's mappings, with unique names for deleted files, and the descriptors by these names.

        `user`: the ids with which its deputy opens files; None if it can use no path.
        """
        renamed, files = [], {}
        named: dict[tuple[str, int], bool] = {}
        for one in state.mappings:
            writes = one.is_shared and ("w" in one.flags or state.wishes.may_write(one.start))
            if (name := usable_path(one.name, one.inode)).endswith(DELETED) and not one.is_shared_anonymous:
                if (ours := self._open(name, one.inode, os.O_RDWR if writes else os.O_RDONLY)) is not None:
                    one = replace(one, name=f"{one.inode} {one.flags} {one.name}, ours")
                    files[one.name] = ours
            elif one.is_file and not one.is_shared_anonymous:
                named[name, one.inode] = writes or named.get((name, one.inode), False)
            renamed.append(one)
        wanted = {(name, inode, os.O_RDWR if writes else os.O_RDONLY) for (name, inode), writes in named.items()}
        for name, inode, access in wanted:
            if (name, inode, access, user) in self._by_path:
                continue
            if user is not None and identity(name)[1] == inode and may_open(user, name, access):
                self._by_path.add((name, inode, access, user))
            elif (ours := self._open(name, inode, access)) is not None:
                files[name] = ours
        return renamed, files

    def wrongly_mapped(self, states: Iterable[BodyState]) -> set[str]:
        """The paths by which a deputy has mapped another file than its body, since they changed after their check."""
        inodes = {(name, inode) for name, inode, *_ in self._by_path}
        doubtful = set()
        for state in states:
            mapped = {one.inode for one in read_layout(state.pid)}
            doubtful |= {(one.name, one.inode) for one in state.mappings if one.inode not in mapped} & inodes
        return {name for name, inode in doubtful if identity(name)[1] != inode}  # an overlay may show other numbers

    def directory(self, name: str) -> int | None:
        """The descriptor for a working directory, which may have been removed without the host's knowledge."""
        if not name.startswith(LONG_PATH) and not os.path.isdir(name):
            name = name.removesuffix(DELETED) + DELETED
        return self._once(name, partial(self._held.open_named, name, _DIRECTORY))

    def close(self) -> None:
        """Idempotent."""
        self._memfds.close()
        while self._opened:
            os.close(self._opened.popitem()[1])

    def _open(self, name: str, inode: int, flags: int, description: Hashable = None) -> int | None:
        """Open the regular file `name`, once per open file `description`."""
        if is_in_memory(name):
            opening = partial(self._memfds.open, inode, flags, is_mapping=description is None)
        else:
            opening = partial(self._held.open_file, name, inode, flags)
        return self._once((name, inode, flags, description), opening)

    def _once(self, key: Hashable, opening: Callable[[], int | None]) -> int | None:
        with contextlib.suppress(OSError):  # the plan then names the file as an obstacle, or the deputy fails
            if key not in self._opened and (fd := opening()) is not None:
                self._opened[key] = fd
        return self._opened.get(key)
