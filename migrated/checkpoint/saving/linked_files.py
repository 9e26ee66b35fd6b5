"""Gives each file one name in a job's state, where /proc shows a deleted name.

sem_open(3) maps a file under a random name, links it to the semaphore's name, and deletes the first name.  Other
processes map the second name, which may be deleted later.  After a restart they must all share one file again.
"""

import contextlib
import os
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.linux.credentials import Credentials, acting_as
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS
from migrated.ptrace.process_state import BodyState


class NamelessUse(NamedTuple):
    """A mapping or descriptor of a file whose name is deleted.  `link` leads to the file through /proc."""

    name: str
    inode: int
    link: str
    may_write: bool


def nameless_uses(states: dict[int, BodyState]) -> Iterator[NamelessUse]:
    """`states`: by the PIDs on this node."""
    for pid, state in states.items():
        for one in state.mappings:
            if one.is_file and one.name.endswith(DELETED):
                may_write = one.is_shared and ("w" in one.flags or state.wishes.may_write(one.start))
                yield NamelessUse(one.name, one.inode, f"/proc/{pid}/map_files/{one.start:x}-{one.end:x}", may_write)
        for file in state.files:
            if file.kind == "file" and file.link.endswith(DELETED):
                yield NamelessUse(file.link, file.inode, f"/proc/{pid}/fd/{file.fd}", bool(file.flags & os.O_ACCMODE))


def unify_names(states: dict[int, BodyState], user: Credentials) -> None:
    """Replace deleted names by a name that the file still has in that directory, or else by its first deleted name.

    Raises OSError.
    """
    chosen: dict[tuple[int, int], str] = {}
    names: dict[tuple[str, int], str] = {}
    for use in nameless_uses(states):
        status = os.stat(use.link)
        if (file := (status.st_dev, status.st_ino)) not in chosen:
            chosen[file] = _other_name(use.name, status, user) if status.st_nlink else use.name
        names[use.name, use.inode] = chosen[file]
    for state in states.values():
        state.mappings = [replace(one, name=names.get((one.name, one.inode), one.name)) for one in state.mappings]
        for opened in state.files:
            if name := names.get((opened.link, opened.inode)):
                opened.link, opened.flags = name, opened.flags & ~PATH_ONLY_FLAGS


def _other_name(name: str, status: os.stat_result, user: Credentials) -> str:
    """`name` itself if the user can find no other."""
    with contextlib.suppress(OSError), acting_as(user), os.scandir(os.path.dirname(name)) as entries:
        for entry in entries:
            if entry.inode() == status.st_ino and os.path.samestat(entry.stat(follow_symlinks=False), status):
                return entry.path
    return name
