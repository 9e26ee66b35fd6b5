"""Files that processes have in use and that their user may not open again.

A process that has given up root, or was started with its output going to somebody else's file, uses at home what it
could not open now.  The other node must open just that to restore it.  So whoever starts the file server collects, as
root, these files and the names that lead to them; the server falls back to them where its user is refused.
Nothing is granted that the process does not have at home anyway.

What it opened while away is open at home in its file server, and that is the proof for the next one, and for the
process itself when it comes home: a file made read-only is written to by who made it, and by nobody who opens it anew.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from migrated.probe.fds import open_flags

_PATH_FLAGS = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
# 3 is what open(2) makes of a file that is neither read nor written, only asked.
_MODES = {3: os.F_OK, os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK, os.O_RDWR: os.R_OK | os.W_OK}


class Grants:
    """`names`: device, inode of a directory and a name in it -> O_PATH descriptor; `files`: device, inode and access
    mode -> descriptor, opened anew.
    """

    def __init__(self) -> None:
        self.names: dict[tuple[int, int, bytes], int] = {}
        self.files: dict[tuple[int, int, int], int] = {}

    @classmethod
    def collect(
        cls, in_use: Iterable[Use], uid: int, gid: int, groups: tuple[int, ...], server: int | None = None
    ) -> Grants:
        """What is `in_use` and the user may not open; the caller is root, has one thread and shares the mounts.

        `server`: the file server of their copies until now.  Raises OSError.
        """
        made = cls()
        if not uid:
            return made
        root = os.open("/", os.O_PATH | os.O_CLOEXEC)
        try:
            uses = [*in_use, *(_served(server) if server is not None else ())]
            for use in _refused(root, uses, uid, gid, groups):
                with contextlib.suppress(OSError):  # deleted or renamed: it cannot be found by its name anyway
                    made._add(root, use)
        finally:
            os.close(root)
        return made

    def open_name(self, parent: tuple[int, int], name: bytes) -> int | None:
        """A new O_PATH descriptor of a name the user may not look up; None when it is not granted."""
        return _copy(self.names.get((*parent, name)))

    def open_file(self, key: tuple[int, int], flags: int) -> int | None:
        """A new descriptor of a file the user may not open; None when it is not granted."""
        return None if flags & os.O_TRUNC else _copy(self.files.get((*key, flags & os.O_ACCMODE)))

    def close(self) -> None:
        """Give everything back."""
        for descriptor in (*self.names.values(), *self.files.values()):
            os.close(descriptor)
        self.names.clear()
        self.files.clear()

    def _add(self, root: int, use: Use) -> None:
        directory = root
        for name in PurePosixPath(use.path).parts[1:]:
            above = os.stat(directory)
            key = (above.st_dev, above.st_ino, os.fsencode(name))
            if key not in self.names:
                self.names[key] = os.open(name, _PATH_FLAGS, dir_fd=directory)
            directory = self.names[key]
        status = os.stat(use.link)
        file = (status.st_dev, status.st_ino, use.access)
        if stat.S_ISREG(status.st_mode) and file not in self.files:
            self.files[file] = os.open(use.link, use.access | os.O_CLOEXEC)


class Use(NamedTuple):
    """A file in use: its path as we see it, the link in /proc that leads to it, the access mode."""

    path: str
    link: str
    access: int


def uses_of(pid: int) -> Iterator[Use]:
    """Program, directory, files and mappings of a process.  An O_PATH descriptor proves no right."""
    base = f"/proc/{pid}"
    links = {f"{base}/exe": os.O_RDONLY, f"{base}/cwd": os.O_RDONLY}
    with contextlib.suppress(OSError):
        links |= {f"{base}/map_files/{name}": os.O_RDONLY for name in os.listdir(f"{base}/map_files")}
        for number in os.listdir(f"{base}/fd"):
            with contextlib.suppress(OSError):
                if not (flags := open_flags(pid, number)) & os.O_PATH:
                    links[f"{base}/fd/{number}"] = flags & os.O_ACCMODE
    for link, access in links.items():
        with contextlib.suppress(OSError):
            path = os.readlink(link)
            if path.startswith("/") and stat.S_IFMT(os.stat(link).st_mode) in (stat.S_IFREG, stat.S_IFDIR):
                yield Use(path, link, access)


def open_served(server: int, pid: int, path: str, flags: int) -> int | None:
    """Open `path` as process `pid` sees it; None when the file server `server` has not the same open so for its guest.
    Raises OSError.
    """
    served = {_key(use.link) for use in _served(server) if use.path == path and use.access == flags & os.O_ACCMODE}
    if not served:
        return None
    fd = os.open(f"/proc/{pid}/root{path}", flags | os.O_NOFOLLOW | os.O_CLOEXEC)
    if _key(fd) in served:
        return fd
    os.close(fd)
    return None


def served_files(server: int) -> dict[tuple[int, int], list[Use]]:
    """A file server's open files by device and inode number.  Raises OSError."""
    found: dict[tuple[int, int], list[Use]] = {}
    for use in _served(server):
        with contextlib.suppress(OSError):  # closed just now
            found.setdefault(_key(use.link), []).append(use)
    return found


def _key(file: int | str) -> tuple[int, int]:
    status = os.stat(file)
    return status.st_dev, status.st_ino


def _served(server: int) -> list[Use]:
    """What a file server has open for its guest.  What it holds only for a name is not among that."""
    found = []
    for number in os.listdir(f"/proc/{server}/fd"):
        link = f"/proc/{server}/fd/{number}"
        with contextlib.suppress(OSError):
            flags = open_flags(server, number)
            if not flags & os.O_PATH and stat.S_ISREG(os.stat(link).st_mode):
                found.append(Use(os.readlink(link), link, flags & os.O_ACCMODE))
    return found


def _refused(root: int, uses: list[Use], uid: int, gid: int, groups: tuple[int, ...]) -> list[Use]:
    """What the user may not open so; asks the kernel as that user.  `root`: where the paths begin."""
    own_groups, own_gid = os.getgroups(), os.getegid()
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)
    try:
        return [
            use
            for use in uses
            if not os.access(use.path.lstrip("/") or ".", _MODES[use.access], dir_fd=root, effective_ids=True)
        ]
    finally:
        os.seteuid(0)
        os.setegid(own_gid)
        os.setgroups(own_groups)


def _copy(descriptor: int | None) -> int | None:
    return None if descriptor is None else os.dup(descriptor)
