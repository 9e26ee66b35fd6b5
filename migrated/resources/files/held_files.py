"""Reopens the files and directories of a returning tree that its deputies cannot open by their paths.

Such a file is deleted, is closed to the user, has a path that is too long (probe/paths.py), or belongs to a process
with a changed root directory.  The tree's file server still holds it, which proves the user's right to it.  It is
reopened from there through the deputies' own mounts, which CRIU must be able to find at the next dump.
"""

import contextlib
import os
from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property

from migrated.core.deleted_suffix import DELETED
from migrated.core.devices import mix_in_device
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.procfs import fdinfo_lines, fields_of, read_mount
from migrated.mfs.server.open_fd_access import Use, served_files
from migrated.mfs.server.shared_descriptions import open_in_mount_of
from migrated.probe.fds import open_flags
from migrated.probe.other_holders import identity
from migrated.probe.paths import LONG_PATH, read_path, substitute_name
from migrated.resources.files.same_directory import open_same_directory

_ACCESS = os.O_ACCMODE | os.O_PATH


class HeldFiles:
    """Those of one tree.  `server`: the PID of its file server.

    `others`: further files that the tree may have.  The methods return a new descriptor, or None if no such file is
    held, and raise OSError.
    """

    def __init__(self, user: Credentials, server: int | None, others: Iterable[Use] = ()) -> None:
        self._user, self._server, self._others = user, server, others

    def open_file(self, name: str, inode: int, flags: int) -> int | None:
        """Open a regular file.  Its inode number counts in the file system of its directory, present or former."""
        if name.startswith(LONG_PATH) or flags & os.O_PATH:
            return self.open_named(name, flags)
        directory, modes = name, (flags & os.O_ACCMODE, os.O_RDWR)
        while not os.path.isdir(directory := os.path.dirname(directory)) and directory.strip("/"):
            pass
        uses = self._by_inode.get((os.stat(directory).st_dev, inode), ())
        link = next((use.link for use in uses if use.access in modes), None)
        return None if link is None else _open_through(directory, link, flags)

    def open_named(self, name: str, flags: int) -> int | None:
        """Open what is held under this name.  The user must have it open with these flags, or be allowed to open it."""
        links = self._by_name.get(name, [])
        if not links or (name.startswith(LONG_PATH) and len(set(map(identity, links))) > 1):
            return None
        if (found := self._find(name, links[0])) is None:
            return None
        try:
            is_held_so = flags & os.O_PATH or self._server is None or flags & _ACCESS in self._accesses(links)
            with contextlib.nullcontext() if is_held_so else acting_as(self._user):
                return os.open(f"/proc/self/fd/{found}", flags | os.O_CLOEXEC)
        finally:
            os.close(found)

    def _find(self, name: str, link: str) -> int | None:
        """An O_PATH descriptor for the file behind `link`."""
        if os.path.isdir(link):
            return open_same_directory(link, self._user)
        if name.endswith(DELETED):
            return _open_through(_mount_point(link), link, os.O_PATH)
        if os.path.samestat(os.fstat(found := os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)), os.stat(link)):
            return found
        os.close(found)
        return None

    def _accesses(self, links: list[str]) -> set[int]:
        assert self._server is not None
        return {open_flags(self._server, os.path.basename(link)) & _ACCESS for link in links}

    @cached_property
    def _by_inode(self) -> dict[tuple[int, int], list[Use]]:
        found = {} if self._server is None else served_files(self._server)
        for use in self._others:
            found.setdefault(identity(use.link), []).append(use)
        return found

    @cached_property
    def _by_name(self) -> dict[str, list[str]]:
        """The links in /proc to each file."""
        found = defaultdict(list)
        for link in _links_in(self._server, "fd") if self._server is not None else ():
            path = f"/proc/{self._server}/{link}"
            with contextlib.suppress(OSError):  # closed just now
                found[name := read_path(path)].append(path)
                if name.startswith(LONG_PATH) and os.path.isdir(path):  # a host may know it by another number
                    device, inode = identity(path)
                    found[substitute_name(mix_in_device(inode, device))].append(path)
        return found


def _links_in(pid: int, directory: str) -> list[str]:
    return [f"{directory}/{name}" for name in os.listdir(f"/proc/{pid}/{directory}")]


def _mount_point(link: str) -> str:
    """That of the file behind a link /proc/PID/..., among the mounts of that process."""
    fd = os.open(link, os.O_PATH | os.O_CLOEXEC)
    try:
        mount = read_mount(int(link.split("/")[2]), int(fields_of(fdinfo_lines(os.getpid(), fd))["mnt_id"]))
    finally:
        os.close(fd)
    return "/" if mount is None else mount.point


def _open_through(directory: str, link: str, flags: int) -> int:
    """Open the file behind `link`, if possible through the mount that contains `directory`."""
    with contextlib.suppress(OSError):
        if os.stat(directory).st_dev == os.stat(link).st_dev:
            return open_in_mount_of(directory, link, flags)
    return os.open(link, flags | os.O_CLOEXEC)  # without file handles; CRIU then cannot dump the process
