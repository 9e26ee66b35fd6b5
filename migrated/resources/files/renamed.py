"""Open and mapped files that others at home have renamed, replaced or deleted: a move must not take their namesakes.

Every move opens files by their paths.  The kernel at a guest's node knows these as they were when it last asked, and a
dump as they were then; home's kernel knows them as they are.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.refusals import NAME_CHANGED
from migrated.images.ghost_files import ghost_inodes
from migrated.images.open_files import regular_files
from migrated.mfs.server.open_fd_access import served_files
from migrated.probe.fds import read_descriptors
from migrated.probe.maps import read_layout
from migrated.probe.other_holders import identity
from migrated.ptrace.process_state import BodyState
from omprotocol.errors import MosixError

Names = set[tuple[int, str]]
"""Inode number and path of files."""
_BY_PATH = ("file", "deleted", "directory")


def names_held(pids: Iterable[int]) -> Names:
    """What these processes of this node have open or mapped, or stand in; those that have ended have nothing."""
    names: Names = set()
    for pid in pids:
        with contextlib.suppress(MosixError, FileNotFoundError, ProcessLookupError):
            names.add((identity(f"/proc/{pid}/cwd")[1], os.readlink(f"/proc/{pid}/cwd")))
            names |= {(one.inode, one.target) for one in read_descriptors(pid) if one.kind in _BY_PATH}
            names |= {(one.inode, one.name) for one in read_layout(pid) if one.is_file}
    return names


def names_served(server: int) -> Names:
    """The same of a family that is away, with this file server.  Raises OSError."""
    return {(inode, use.path) for (_, inode), uses in served_files(server).items() for use in uses}


def check_names(pid: int, changed: Names, images: dict[str, bytes]) -> None:
    """Raise MosixError unless the `images` of the family of `pid` were made after these files had got these names."""
    if changed:
        paths, copied = {one.path for one in regular_files(images).values()}, ghost_inodes(images)
        for inode, path in sorted(changed):
            if path not in paths and inode not in copied:
                text = f"Process {pid} goes on where it is: its file {path.removesuffix(DELETED)} {NAME_CHANGED}."
                raise MosixError("name-changed", text, 255)


def follow_names(pid: int, server: int, states: Sequence[BodyState]) -> None:
    """Give what the bodies of the family of `pid` have from this file server the paths it has now.  Raises OSError."""
    root = os.readlink(f"/proc/{pid}/root").rstrip("/")
    told = {(file.inode, file.link) for state in states for file in state.files if file.kind == "file"}
    told |= {(one.inode, one.name) for state in states for one in state.mappings if one.is_file}
    served = {(inode, path.removeprefix(root)) for inode, path in names_served(server) if path.startswith(f"{root}/")}
    # Files of the host's own disk have numbers of their own, and nothing that is served is left over for them.
    paths = dict(served - told)
    new = {
        (inode, path): paths[inode]
        for inode, path in told - served
        if inode in paths
        and not (path.endswith(DELETED) and paths[inode].endswith(DELETED))
        and identity(root + path)[1] != inode
    }
    for state in states:
        state.mappings = [replace(one, name=new.get((one.inode, one.name), one.name)) for one in state.mappings]
        for file in state.files:
            file.link = new.get((file.inode, file.link), file.link)
            file.is_served = (file.inode, file.link) in served
