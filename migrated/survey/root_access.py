"""Finds files of a process that root may not access, as on NFS with root_squash or a user's FUSE mount.

CRIU looks up every open file, mapping and working directory by path as root, and fails if access is denied.  Unlike the
rest of the survey this contacts the file's server and may block: never call it in the daemon's loop.
"""

import contextlib
import os
from collections.abc import Iterator

from migrated.core.deleted_suffix import DELETED
from migrated.core.devices import mount_point
from migrated.core.reasons.staying import Why
from migrated.linux.disks.file_systems import file_system_named
from migrated.probe.maps import maps_lines
from migrated.probe.mounts import kinds_of_mounts
from migrated.probe.tree import Survey
from omprotocol.reason import Reason

_BY_PATH = ("file", "deleted", "directory", "fifo")


def served_paths(found: Survey) -> dict[str, tuple[str, bool]]:
    """The tree's paths on network and FUSE file systems: path -> (file system type, whether CRIU reads the file).

    Never blocks.
    """
    kinds = kinds_of_mounts(found.facts.pid)
    paths: dict[str, tuple[str, bool]] = {}
    for path, is_read in (named for one in found.all_processes for named in _paths(one)):
        kind = kinds.get(mount_point(path, kinds), "")
        if file_system_named(kind).is_served and (is_read or path not in paths):
            paths[path] = kind, is_read
    return paths


def denied_reasons(paths: dict[str, tuple[str, bool]]) -> list[Reason]:
    """The reason against a move if root is denied one of `served_paths`.  Blocks."""
    for path, (kind, is_read) in paths.items():
        try:
            os.stat(path)
            if is_read:
                os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC))
        except PermissionError:
            why = "NFS with root_squash" if kind.startswith("nfs") else f"a {kind} file system"
            return [Why.ROOT_DENIED(path=path, file_system=why)]
        except OSError:
            continue  # removed or renamed, which the dump can deal with or reports itself
    return []


def _paths(one: Survey) -> Iterator[tuple[str, bool]]:
    with contextlib.suppress(OSError):  # it has ended
        yield os.readlink(f"/proc/{one.facts.pid}/cwd").removesuffix(DELETED), False
        for line in maps_lines(one.facts.pid):
            if line.name.startswith("/"):
                yield line.name.removesuffix(DELETED), True
    for entry in one.descriptors:
        if entry.kind in _BY_PATH and entry.target.startswith("/"):
            yield entry.target.removesuffix(DELETED), False
