"""Tracks, across moves, the open files that a tree shares with other processes at home.

While away, the tree uses them through its file server (see migrated.mfs.server.shared_descriptions).  At home it gets
the open files themselves.  In a restore in place they stay in the deputy or are injected.
"""

import contextlib
import os
from collections import defaultdict
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.offset_uses import OFFSETS_MAX
from migrated.deputy.file_locks import read_file_locks
from migrated.images.ghost_files import without_ghost
from migrated.images.open_files import DumpedFile, merge_descriptions, regular_files, with_path
from migrated.linux.credentials import Credentials
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.open_fd_access import served_files
from migrated.mfs.server.shared_descriptions import FILES_MAX, SharedDescription, SharedDescriptions, open_in_mount_of
from migrated.mfs.server.undo.other_users import with_ancestors
from migrated.probe.fds import Descriptor, external_file
from migrated.probe.other_holders import descriptors_elsewhere, identity
from migrated.probe.tree import Survey
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import OpenFile
from migrated.resources.files.deleted import files_kept_at_home
from migrated.resources.files.memfd import PREFIX
from migrated.resources.files.offset_users import is_contested
from migrated.resources.files.shared_offsets import HomeOffsets
from omprotocol.errors import MosixError

Images = dict[str, bytes]
_FUSE_TMPFILE_SUFFIX = "//"
"""Follows the directory in the path of an O_TMPFILE file that was created through FUSE."""
_OUTPUTS = (1, 2)


class SharedFiles(SharedDescriptions):
    """The shared open files of the tree of `pid`, and its deleted files that stay at home.

    All methods may raise OSError; those that take images may also raise ValueError.
    """

    def __init__(self, pid: int) -> None:
        super().__init__()
        self._pid = pid
        self._taken = 0
        self._deleted_away: dict[Key, str] = {}
        self.offsets = HomeOffsets()
        self.tracked: dict[str, int] = {}
        """The descriptors whose final offset other processes need.  The jail keeps these open, and so their locks."""

    def take(self, found: Survey, user: Credentials) -> None:
        """Find the shared files of a frozen tree.  Raises MosixError if there are too many."""
        files = [(one.facts.pid, entry) for one in found.all_processes for entry in one.descriptors]
        wanted = [(pid, entry) for pid, entry in files if _may_change(pid, entry, found.facts.uid)]
        pids = {one.facts.pid for one in found.all_processes}
        regular = [(one.facts.pid, entry) for one in found.all_processes for entry in one.files]
        others = _other_holders(pids, {entry.target for _, entry in wanted + regular})
        ancestors = with_ancestors([self._pid]) if others else set()  # a shell keeps its script's output open

        def sharers(pid: int, entry: Descriptor) -> Iterator[int]:
            return (other[0] for other in others.get(entry.target, ()) if is_same_open_file((pid, entry.fd), other))

        contested = [(pid, entry) for pid, entry in regular if is_contested(sharers(pid, entry), ancestors)]
        self.tracked = {str(entry.fd): entry.fd for entry in found.files if any(sharers(self._pid, entry))}
        # Compare inodes, not names: every rank of an MPI job has its own deleted /dev/shm/open_mpi.0000.
        theirs = {identity(_link(fd, pid)) for descriptors in others.values() for pid, fd in descriptors}
        wanted.sort(key=lambda held: is_like_a_log(held[1]))  # the last descriptor of each file wins
        shared_by_key = {key: (pid, entry) for pid, entry in wanted if (key := (entry.device, entry.inode)) in theirs}
        if len(shared_by_key) > FILES_MAX:
            raise self._refusal(f"more than {FILES_MAX} files")
        deleted = {(one.device, one.inode): _link(one.fd, pid) for pid, one in wanted if one.kind == "deleted"}
        locks = {(pid, lock.fd) for pid in pids for lock in read_file_locks(pid)} if shared_by_key or deleted else set()
        for pid, entry in shared_by_key.values():
            is_used = any(holder not in ancestors for holder, _ in others.get(entry.target, ()))
            is_contested_log = (pid, entry) in contested
            is_served = is_like_a_log(entry) or (is_contested_log and is_appended(entry))
            if is_served and any(sharers(pid, entry)) and _is_plain(pid, entry, files, locks):
                file = self.add(copy_descriptor(pid, entry.fd), has_other_users=is_used, is_contested=is_contested_log)
                file.next_offset = entry.position if is_like_a_log(entry) and file.is_at_end() else None
            else:  # a duplicate would keep the locks after the tree has closed the file
                self.add(os.open(_link(entry.fd, pid), os.O_PATH), has_other_users=is_used)
        self._taken = len(self._files)
        for key in self._staying(deleted, {identity(_link(fd, pid)) for pid, fd in locks}, user):
            self.add(os.open(deleted[key], os.O_PATH))
        for pid, entry in contested:
            if is_appended(entry) or self._log_of(entry) is not None:
                self.offsets.watch_log(entry)
            else:
                self.offsets.keep(pid, entry.fd)
        if self.offsets.is_overfull:
            raise self._refusal(f"the offsets of more than {OFFSETS_MAX} descriptors")

    def reselect_deleted(self, server: int, user: Credentials) -> None:
        """Choose again which unshared deleted files stay at home.  `server` is the PID of the tree's file server."""
        served = served_files(server)
        locked = {identity(_link(lock.fd, pid)) for pid in (server, self._pid) for lock in read_file_locks(pid)}
        ours = {file.key: os.dup(file.fd) for file in self._files[self._taken :] if file.key in served}
        try:
            self._close_all_but(self._taken)
            self._deleted_away.clear()
            links = {key: _link(fd) for key, fd in ours.items()}
            links |= {key: uses[0].link for key, uses in served.items() if key not in ours}
            for key in self._staying(links, locked, user):
                if key in ours:
                    self.add(ours.pop(key))
                    continue
                with contextlib.suppress(OSError):  # then it travels as a copy
                    use = served[key][0]
                    self.add(open_in_mount_of(os.path.dirname(use.path), use.link, os.O_PATH))
                    self._deleted_away[key] = use.path  # the shim's descriptor may show another hard link
        finally:
            for fd in ours.values():
                os.close(fd)

    def _staying(self, links: dict[Key, str], locked: set[Key], user: Credentials) -> list[Key]:
        known = {file.key for file in self}
        links = {key: link for key, link in links.items() if key not in known}
        chosen = files_kept_at_home(links, locked, map(_path, self), user) if links else []
        return chosen[: FILES_MAX - len(known)]

    @property
    def has_tmpfiles(self) -> bool:
        """Whether any of the files was created with O_TMPFILE."""
        return any(file.is_tmpfile for file in self)

    def close(self) -> None:
        """Close all descriptors that the shim holds for these files."""
        super().close()
        self.offsets.close()

    def rewrite_paths_from_home(self, images: Images) -> Images:
        """Like `rewrite_paths`, for a tree that leaves home.  Also records or marks its shared offsets."""
        images = self.offsets.with_marks(images)
        if not self._files:
            return images
        images = self.rewrite_paths(images)
        opened = _by_path(images)
        for file in self:
            images = _follow_log(images, file, opened[_path(file)])
        return images

    def rewrite_paths(self, images: Images) -> Images:
        """The images, with each of these files under the path by which a file server knows it.

        Raises MosixError if a file server could not tell two of them apart.
        """
        if not self._files:
            return images
        opened = _by_path(images)
        lost = {file.key: _path(file) for file in self if file.is_nameless()} | self._deleted_away
        if len(set(map(os.path.basename, lost.values()))) < len(lost):
            raise self._refusal("two deleted files of one name")
        for file in self:
            handed = opened[external_file(file.fd)]
            images = _follow_log(images, file, handed)
            descriptions = {entry.description for entry in handed}
            if file.key in lost:
                paths = lost[file.key].removesuffix(DELETED), os.path.dirname(lost[file.key]) + _FUSE_TMPFILE_SUFFIX
                alike = {entry.description for path in paths for entry in opened[path]}
                images, copied = without_ghost(images, alike, file.key[1])
                descriptions |= copied
            images = with_path(images, descriptions, _path(file))
        return images

    def logs_to_inject(self, files: Iterable[OpenFile]) -> dict[int, int]:
        """For a restore in place: the body's descriptor of each shared log -> the shim's descriptor to inject."""
        ours = {(_path(file), file.key[1]): file for file in self}
        pairs = [(theirs, ours.get((theirs.link, theirs.inode))) for theirs in files]
        return {theirs.fd: file.fd for theirs, file in pairs if file is not None and self._continues_log(file, theirs)}

    def agreed_offset(self, entry: Descriptor) -> int:
        """The offset of a surveyed file, including the body's changes as far as home knows them."""
        log = self._log_of(entry)
        return entry.position if log is None else log.next_offset or 0

    def _log_of(self, entry: Descriptor) -> SharedDescription | None:
        key = entry.device, entry.inode
        return next((file for file in self if file.key == key and file.is_log_with(entry.flags)), None)

    def _continues_log(self, file: SharedDescription, theirs: OpenFile) -> bool:
        """Whether the body's descriptor is still at the position where it continues the shared log."""
        return file.is_log_with(theirs.flags) and theirs.offset == file.next_offset

    def _refusal(self, what: str) -> MosixError:
        return MosixError("unmovable", f"Process #{self._pid} is unmovable: it has {what} in common with others.", 255)


def _other_holders(pids: set[int], paths: set[str]) -> dict[str, list[tuple[int, int]]]:
    """Path -> PID and descriptor number, for every process outside the tree that has one of these files open."""
    found: dict[str, list[tuple[int, int]]] = {}
    for path, descriptor in descriptors_elsewhere(pids, paths) if paths else ():
        found.setdefault(path, []).append(descriptor)
    return found


def _may_change(pid: int, entry: Descriptor, uid: int) -> bool:
    """Whether the file is open for writing, or is a deleted file that the user owns."""
    if entry.kind not in ("file", "deleted") or entry.target.startswith(PREFIX) or entry.flags & os.O_PATH:
        return False
    return entry.access != os.O_RDONLY or (entry.kind == "deleted" and os.stat(_link(entry.fd, pid)).st_uid == uid)


def is_like_a_log(entry: Descriptor) -> bool:
    """Whether the file is probably written sequentially: it is write-only, or is standard output or error."""
    mode = entry.flags & (os.O_ACCMODE | os.O_APPEND | os.O_DIRECT)
    return mode == os.O_WRONLY or (mode == os.O_RDWR and entry.fd in _OUTPUTS)


def is_appended(entry: Descriptor) -> bool:
    """The same for a file with O_APPEND."""
    return bool(entry.flags & os.O_APPEND) and is_like_a_log(replace(entry, flags=entry.flags & ~os.O_APPEND))


def _is_plain(pid: int, entry: Descriptor, files: list[tuple[int, Descriptor]], locks: set[tuple[int, int]]) -> bool:
    """Whether the tree has neither locked the file nor opened it twice with the same access mode.

    Injecting a descriptor would release a lock, and a file server could not tell two such open files apart.  `files`
    and `locks` are those of the whole tree, each with its PID.
    """
    same = {(holder, one.fd): one.access for holder, one in files if one.target == entry.target}
    alike = [other for other, access in same.items() if access == entry.access]
    return locks.isdisjoint(same) and all(is_same_open_file((pid, entry.fd), other) for other in alike)


def _link(fd: int, pid: int = 0) -> str:
    return f"/proc/{pid or os.getpid()}/fd/{fd}"


def _path(file: SharedDescription) -> str:
    return os.readlink(_link(file.fd))


def _by_path(images: Images) -> defaultdict[str, list[DumpedFile]]:
    found = defaultdict(list)
    for entry in regular_files(images).values():
        found[entry.path].append(entry)
    return found


def _follow_log(images: Images, file: SharedDescription, entries: list[DumpedFile]) -> Images:
    """Record the offset at which a shared log was dumped, and merge its `entries` into one open file.

    The entries can differ because other processes kept writing during the dump.
    """
    alike = [entry for entry in entries if file.is_log_with(entry.flags)]
    if alike:
        file.next_offset = alike[0].position
    return (
        merge_descriptions(images, alike[0].description, {entry.description for entry in alike[1:]})
        if alike[1:]
        else images
    )
