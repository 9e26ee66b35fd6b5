"""Reopens the deleted files, removed working directories and memfds of a returning tree.

Ghost files and files deleted while away are already at home, held open by the tree's file server.  They are reopened
from there through the deputies' own mounts, which CRIU must be able to find at the next dump.  So is a mapped file that
the user may no longer open.  The contents of memfds arrive with the captured state.  A file or directory whose path is
too long is treated as deleted (probe/paths.py).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Hashable, Iterable, Iterator
from functools import cached_property
from pathlib import Path

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.inplace.attachments import Attachments
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.procfs import fdinfo_lines, fields_of, read_mount
from migrated.mfs.server.open_fd_access import Use, served_files
from migrated.mfs.server.shared_descriptions import open_in_mount_of
from migrated.probe.maps import Mapping
from migrated.probe.other_holders import identity
from migrated.probe.paths import LONG_PATH, read_path, usable_path
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.files.memfd import PREFIX, create_memfd
from migrated.resources.files.messages import MemfdState


class DeletedFiles:
    """The deleted files and memfds of the tree of `pid`.  `server` is the PID of its file server.

    `others`: further files that the tree may have.  Call `close` once the descriptors have been injected.
    """

    def __init__(
        self,
        pid: int,
        user: Credentials,
        server: int | None,
        memories: Iterable[MemfdState],
        others: Iterable[Use] = (),
        attachments: Attachments | None = None,
    ) -> None:
        self._root = f"/proc/{pid}/root"
        self._user = user
        self._server = server
        self._held = contextlib.ExitStack()
        self._opened: dict[tuple[int, int, int, Hashable], int] = {}
        self._others = others
        self._by_path: set[tuple[str, int, int]] = set()
        """Path, inode number and access mode of the mapped files that the deputies open themselves."""
        self._memories = {one.inode: create_memfd(one, attachments or Attachments()) for one in memories}
        self._handed_out: set[int] = set()
        for memory in self._memories.values():
            self._held.callback(os.close, memory)

    def descriptor_for(self, file: OpenFile) -> int | None:
        """The shim's descriptor for the body's `file`, at the same offset; None unless it is deleted or a memfd.

        A file in flight, which has a negative number, is reopened like this even if it has a name.
        """
        is_nameless = file.kind == "file" and (file.link.endswith(DELETED) or file.fd < 0)
        if not (is_nameless or file.link.startswith(LONG_PATH)):
            return None
        ours = self._open(file.link, file.inode, file.flags & ~PATH_ONLY_FLAGS, file.shared or file.twin)
        if ours is not None and not file.flags & os.O_PATH:
            os.lseek(ours, file.offset, os.SEEK_SET)
        return ours

    def rename(self, state: BodyState) -> tuple[list[Mapping], dict[str, int]]:
        """The process's mappings, with unique names for deleted files, and the shim's descriptor for each such name."""
        renamed, files = [], {}
        named: dict[tuple[str, int], bool] = {}
        for one in state.mappings:
            writes = one.is_shared and ("w" in one.flags or state.wishes.may_write(one.start))
            if (name := usable_path(one.name, one.inode)).endswith(DELETED) and not one.is_shared_anonymous:
                ours = self._open(name, one.inode, os.O_RDWR if writes else os.O_RDONLY)
                if ours is not None:
                    one = msgspec.structs.replace(one, name=f"{one.inode} {one.flags} {one.name}, ours")
                    files[one.name] = ours
            elif one.is_file and not one.is_shared_anonymous:
                named[name, one.inode] = writes or named.get((name, one.inode), False)
            renamed.append(one)
        wanted = {(name, inode, os.O_RDWR if writes else os.O_RDONLY) for (name, inode), writes in named.items()}
        self._by_path |= self._reachable(wanted - self._by_path)
        for name, inode, access in wanted - self._by_path:
            if (ours := self._open(name, inode, access)) is not None:
                files[name] = ours
        return renamed, files

    def replaced_meanwhile(self) -> list[str]:
        """The paths of mapped files that lead elsewhere since `rename`.  A deputy may have mapped the wrong file."""
        return [name for name, inode, _ in self._by_path if identity(self._root + name)[1] != inode]

    def _reachable(self, files: set[tuple[str, int, int]]) -> set[tuple[str, int, int]]:
        """Those that the user can open by their paths."""
        same = [one for one in files if identity(self._root + one[0])[1] == one[1]]
        modes = {os.O_RDONLY: os.R_OK, os.O_RDWR: os.R_OK | os.W_OK}
        root = os.open(self._root, os.O_PATH | os.O_CLOEXEC)
        try:
            with acting_as(self._user):
                return {one for one in same if os.access(f".{one[0]}", modes[one[2]], dir_fd=root, effective_ids=True)}
        finally:
            os.close(root)

    @cached_property
    def _served(self) -> dict[tuple[int, int], list[Use]]:
        found = {} if self._server is None else served_files(self._server)
        for use in self._others:
            found.setdefault(identity(use.link), []).append(use)
        return found

    def directory_of(self, state: BodyState) -> int | None:
        """The shim's descriptor for the process's working directory; None unless that has been removed."""
        if state.cwd.startswith(LONG_PATH):
            return self._open(state.cwd, 0, os.O_PATH | os.O_DIRECTORY, state.cwd)
        if os.path.isdir(self._root + state.cwd):
            return None
        for link in self._links_to(state.cwd.removesuffix(DELETED) + DELETED):
            with contextlib.suppress(OSError):  # closed just now, or no directory
                self._held.callback(os.close, ours := self._open_directory(state.cwd, link))
                return ours
        return None

    def served_directory(self, path: str) -> int | None:
        """The shim's descriptor for this directory, if the file server has it open.  Then the user has reached it."""
        for link in self._links_to(path):
            with contextlib.suppress(OSError):  # closed or removed just now
                self._held.callback(os.close, ours := os.open(self._root + path, os.O_PATH | os.O_CLOEXEC))
                if os.path.samestat(os.fstat(ours), os.stat(link)):
                    return ours
        return None

    def _links_to(self, name: str) -> Iterator[str]:
        """The file server's descriptors for the file that has this name in the tree, as paths in /proc."""
        wanted = name if name.startswith(LONG_PATH) else os.readlink(self._root).rstrip("/") + name
        for link in map(str, Path(f"/proc/{self._server}/fd").iterdir() if self._server is not None else ()):
            with contextlib.suppress(OSError):  # closed just now
                if read_path(link) == wanted:
                    yield link

    def _open_long(self, name: str, flags: int) -> int | None:
        """The user must be allowed to open the file with these flags, or have it open like that."""
        links = list(self._links_to(name))
        if self._server is None or len({os.stat(link).st_dev for link in links}) != 1:
            return None
        fields = [fields_of(fdinfo_lines(self._server, os.path.basename(link))) for link in links]
        modes = {int(one["flags"], 8) & (os.O_ACCMODE | os.O_PATH) for one in fields}
        if (mount := read_mount(self._server, int(fields[0]["mnt_id"]))) is None:
            return None
        found = open_in_mount_of(self._root + mount.point, links[0], os.O_PATH)
        try:
            if not os.path.samestat(os.fstat(found), os.stat(links[0])):
                return None
            with contextlib.nullcontext() if flags & os.O_ACCMODE in modes else acting_as(self._user):
                return os.open(f"/proc/self/fd/{found}", flags | os.O_CLOEXEC)
        finally:
            os.close(found)

    def _open_directory(self, name: str, link: str) -> int:
        """Without file handles another removed directory must do: through `link`, ".." would lead to other mounts."""
        above, flags = self._directory_above(name), os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        with contextlib.suppress(OSError):
            return open_in_mount_of(above, link, os.O_PATH | os.O_DIRECTORY)
        with contextlib.ExitStack() as held:
            held.callback(os.close, parent := os.open(above, flags & ~os.O_NOFOLLOW))
            held.enter_context(acting_as(self._user))
            os.mkdir(base := os.path.basename(name.removesuffix(DELETED)), dir_fd=parent)
            held.callback(os.rmdir, base, dir_fd=parent)
            return os.open(base, flags, dir_fd=parent)

    def _directory_above(self, name: str) -> str:
        """The nearest one that has not been removed."""
        while not os.path.isdir(self._root + (name := os.path.dirname(name))) and name.strip("/"):
            pass
        return self._root + name

    def close(self) -> None:
        """Close the shim's descriptors."""
        self._held.close()

    def _open(self, name: str, inode: int, flags: int, description: Hashable = None) -> int | None:
        """Open the file `name`, once per open file `description`.

        Inode numbers are unique only within a file system, which is identified by the file's former directory.
        """
        directory = "" if name.startswith(PREFIX) else self._directory_above(name)
        with contextlib.suppress(OSError):
            device = os.stat(directory).st_dev if directory else 0
            key = device, inode, flags, description
            if key not in self._opened:
                if name.startswith(LONG_PATH):
                    ours = self._open_long(name, flags)
                else:
                    ours = self._open_served(directory, *key[:3]) if directory else self._open_memory(*key[1:])
                if ours is None:
                    return None
                self._opened[key] = ours
                self._held.callback(os.close, ours)
            return self._opened[key]
        return None

    def _open_memory(self, inode: int, flags: int, description: Hashable) -> int | None:
        """Open a recreated memfd.

        The open file from memfd_create(2) does not count as a writer for execve(2), unlike one opened through /proc.
        It is therefore used for mappings, and for the first description that is open for reading and writing.
        """
        if inode not in self._memories:
            return None
        if flags & os.O_ACCMODE == os.O_RDWR and (description is None or inode not in self._handed_out):
            if description is not None:
                self._handed_out.add(inode)
                fcntl.fcntl(self._memories[inode], fcntl.F_SETFL, flags)
            return os.dup(self._memories[inode])
        return os.open(f"/proc/self/fd/{self._memories[inode]}", flags | os.O_CLOEXEC)

    def _open_served(self, directory: str, device: int, inode: int, flags: int) -> int | None:
        modes = flags & os.O_ACCMODE, os.O_RDWR
        link = next((use.link for use in self._served.get((device, inode), ()) if use.access in modes), None)
        if link is None:
            return None
        with contextlib.suppress(OSError):
            return open_in_mount_of(directory, link, flags)
        return os.open(link, flags | os.O_CLOEXEC)  # without file handles; CRIU then cannot dump the process
