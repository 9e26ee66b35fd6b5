"""Opens, through this process's mounts, a directory that another process holds through mounts of its own.

The other's descriptor would not do: from there, ".." leads to that process's mounts.
"""

import contextlib
import os

from migrated.core.deleted_suffix import DELETED
from migrated.linux.credentials import Credentials, acting_as
from migrated.mfs.server.shared_descriptions import open_in_mount_of
from migrated.probe.paths import LONG_PATH, read_path

_FLAGS = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


def open_same_directory(link: str, user: Credentials) -> int | None:
    """An O_PATH descriptor for the directory behind a link in /proc; None if these mounts hide it.  Raises OSError.

    The directory may be removed, or have a path that is too long.  A removed one that has no file handle is replaced
    by another, which `user` makes and removes.
    """
    with contextlib.ExitStack() as held:

        def enter(path: str, start: int | None = None) -> int:
            held.callback(os.close, fd := os.open(path, _FLAGS, dir_fd=start))
            return fd

        theirs = [enter(link)]
        while (path := read_path(_link(theirs[-1]))).endswith(DELETED):
            theirs.append(enter("..", theirs[-1]))
        if not os.path.sameopenfile(ours := enter(path), theirs.pop()):
            return None
        while theirs and (name := _name_in(ours, theirs[-1])) is not None:
            if not os.path.sameopenfile(ours := enter(name, ours), theirs.pop()):
                return None
        if not theirs:
            return os.dup(ours)
        with contextlib.suppress(OSError):
            return open_in_mount_of(_link(ours), link, _FLAGS)
        former = read_path(link).removeprefix(LONG_PATH).removesuffix(DELETED)
        held.enter_context(acting_as(user))
        os.mkdir(name := os.path.basename(former), dir_fd=ours)
        held.callback(os.rmdir, name, dir_fd=ours)
        return os.open(name, _FLAGS | os.O_NOFOLLOW, dir_fd=ours)


def _name_in(parent: int, directory: int) -> str | None:
    """None if it has been removed."""
    wanted = os.fstat(directory)
    with os.scandir(_link(parent)) as entries:
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):  # removed just now
                if entry.is_dir(follow_symlinks=False) and os.path.samestat(entry.stat(follow_symlinks=False), wanted):
                    return entry.name
    return None


def _link(fd: int) -> str:
    return f"/proc/self/fd/{fd}"
