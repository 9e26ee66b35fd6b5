"""Handles open or mapped files that other processes at home have renamed, replaced or deleted.

Every move reopens files by path, and must not get a different file of the same name.  The host's kernel, and so a dump
made there, knows the paths as of its last lookup.  Only home's kernel knows the current ones.
"""

import contextlib
import os
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.staying import Why
from migrated.images.ghost_files import ghost_inodes
from migrated.images.open_files import regular_files
from migrated.mfs.server.open_fd_access import served_files
from migrated.probe.fds import read_descriptors
from migrated.probe.maps import read_layout
from migrated.probe.mounts import kernel_file_systems
from migrated.probe.other_holders import identity
from migrated.ptrace.process_state import BodyState
from migrated.resources.files.kernel_files import is_alias
from omprotocol.errors import MosixError

FileNames = set[tuple[int, str]]
"""Inode number and path of files."""
_BY_PATH = ("file", "deleted", "directory")


def names_held(pids: Iterable[int]) -> FileNames:
    """The open files, mapped files and working directories of these local processes.  Ended ones are skipped."""
    names: FileNames = set()
    for pid in pids:
        with contextlib.suppress(MosixError, FileNotFoundError, ProcessLookupError):
            names.add((identity(f"/proc/{pid}/cwd")[1], os.readlink(f"/proc/{pid}/cwd")))
            names |= {(one.inode, one.target) for one in read_descriptors(pid) if one.kind in _BY_PATH}
            names |= {(one.inode, one.name) for one in read_layout(pid) if one.is_file}
    return names


def names_served(server: int) -> FileNames:
    """The files that the file server with PID `server` holds by name for a tree that is away.  Raises OSError."""
    served, aliased = served_files(server), kernel_file_systems()
    return {(inode, use.path) for (device, inode), uses in served.items() if device not in aliased for use in uses}


def check_names(pid: int, changed: FileNames, images: dict[str, bytes]) -> None:
    """Raise MosixError if a file that was renamed or deleted is not in the `images` under its new name or as a copy.

    `changed` holds the inode numbers and new paths of such files in the tree of `pid`.
    """
    if changed:
        paths, copied = {one.path for one in regular_files(images).values()}, ghost_inodes(images)
        for inode, path in sorted(changed):
            if path not in paths and inode not in copied:
                reason = Why.FILE_RENAMED(path=path.removesuffix(DELETED))
                raise MosixError("name-changed", f"Process {pid} goes on where it is: {reason}.", 255).because(reason)


def update_paths(server: int, states: Sequence[BodyState]) -> None:
    """Update the paths in `states` to those that the file server's files have at home now.  Raises OSError."""
    reported = {(file.inode, file.link) for state in states for file in state.files if file.kind == "file"}
    reported |= {(one.inode, one.name) for state in states for one in state.mappings if one.is_file}
    served = names_served(server)
    # Files on the host's own disk have unrelated inode numbers, which no unmatched served file has.
    paths = dict(served - reported)
    new = {
        (inode, path): paths[inode]
        for inode, path in reported - served
        if inode in paths
        and not is_alias(path)
        and not (path.endswith(DELETED) and paths[inode].endswith(DELETED))
        and identity(path)[1] != inode
    }
    for state in states:
        state.mappings = [replace(one, name=new.get((one.inode, one.name), one.name)) for one in state.mappings]
        for one in state.mappings:
            if (one.inode, one.name) in served:  # the very file, though the host may not know its latest mtime
                state.program.versions.pop(one.name, None)
        for file in state.files:
            file.link = new.get((file.inode, file.link), file.link)
            file.is_served = (file.inode, file.link) in served
