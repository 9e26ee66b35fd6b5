"""What the kernel of a compiler jail may cache of a file, given that it opens the file without asking.

A file is *stable* if any change will alter its ctime, and no undo log has it.  Its name, attributes and pages stay on
the host until they are invalidated, and home counts it as read by every job there.

Home must see each open of any other file.  So the kernel may not cache its name, and looks it up at each use.  If it
has a name already, it may not cache the attributes either, and asks for them when it checks the permissions.
"""

import contextlib
import operator
import os
import stat
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.file_origin import FileOrigin
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import Header
from migrated.mfs.protocol.fuse_wire import invalidate_attributes
from migrated.mfs.protocol.inode import UNKNOWN_CTIME, Inode
from migrated.mfs.protocol.no_opens import about_node
from migrated.mfs.server.ops_files import PUSH_MAX_BYTES
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.standing.compiler_handles import ALL_JOBS, CompilerHandles
from migrated.mfs.server.standing.leases import COMPILER_LEASE_S, StandingLeases
from migrated.mfs.server.undo.recorder import UndoRecorder
from omprotocol.known_programs import COMPILATION

_NOT_DROPPED: Final = -2
"""In `Inode.pages`: the file has changed, and its pages are to be dropped at the next request for its attributes."""
_ATIME_KEPT_NS: Final = 23 * 3600 * 10**9
"""With relatime, a read sets an access time that is a day old."""
_used_at_open: Final = operator.attrgetter("st_mtime_ns", "st_size", "st_mode", "st_uid", "st_gid")


@dataclass(slots=True)
class _Cached:
    """`attributes`: those that an open depends on, as they were sent last.  `mount_flags`: from statvfs(3)."""

    attributes: tuple[int, ...]
    is_local: bool = True
    mount_flags: int = 0
    has_name: bool = False


class CompilerCaching:
    """Decides about the regular files and the listed directories of one connection.

    `header.pid` is a job's number.  The messages for the proxy go into `session.ahead`.
    """

    def __init__(
        self, session: ServerSession, leases: StandingLeases, handles: CompilerHandles, undo: UndoRecorder | None
    ) -> None:
        self._session, self._leases, self._handles, self._undo = session, leases, handles, undo
        self._cached: dict[int, _Cached] = {}
        self.on_contents: Callable[[Inode, bytes], None] = lambda node, contents: None
        """Is given each file that is sent with its lookup."""

    def needs_home(self, node: Inode, status: os.stat_result) -> bool:
        """Whether the host's kernel would open the file wrongly: a FIFO, or a program on a noexec mount."""
        cached = self._cached.get(node.id)
        is_program = node.kind == stat.S_IFREG and bool(status.st_mode & 0o111)
        return node.kind == stat.S_IFIFO or (
            is_program and cached is not None and cached.mount_flags & os.ST_NOEXEC > 0
        )

    def named(self, header: Header, node: Inode, *, is_lookup: bool) -> tuple[os.stat_result, bool, int]:
        """The kernel gets a name of a regular file.

        Returns the file's status, whether the name may be cached, and for how many seconds at most the status may.
        """
        is_new, handles, fd = node.id not in self._cached, self._handles, None
        if is_lookup:
            with contextlib.suppress(OSError):  # the job's own read will get the error
                fd = self._session.files[handles.open_reader(node, header.pid)].fd  # NFS checks for changes now
        status = self._session.nodes.status(node.id) if fd is None else os.fstat(fd)
        cached = self._cached.get(node.id) or self._add(node, status, node.used_fd if fd is None else fd)
        is_stable = is_lookup and self._is_stable(node, status)
        is_current = self._check_pages(node, status, is_stable=is_stable, is_open=is_lookup, is_new=is_new)
        if fd is not None and is_stable and cached.is_local:
            handles.share_reader(node, header.pid)
        elif is_lookup:
            self._note_use(header, node)
        if fd is not None:
            self._send_contents(fd, node, status, may_push=is_new and is_stable and cached.is_local)
        may_cache_name = is_stable and cached.is_local
        cached.has_name |= may_cache_name
        return status, may_cache_name, _lifetime_s(cached, is_stable=is_stable) if is_current else 0

    def described(self, header: Header, node: Inode, status: os.stat_result, *, may_be_open: bool) -> int:
        """The kernel gets the attributes of any node.  Returns for how many seconds at most it may cache them."""
        if (cached := self._cached.get(node.id)) is None:
            return COMPILER_LEASE_S
        is_stable = self._is_stable(node, status)
        is_current = self._check_pages(node, status, is_stable=is_stable, is_open=may_be_open and cached.has_name)
        if node.kind == stat.S_IFREG and not is_stable:
            self._note_use(header, node)
        return _lifetime_s(cached, is_stable=is_stable) if is_current else 0

    def read(self, header: Header, node: Inode, fd: int) -> None:
        """The kernel reads a regular file, which is open as `fd`."""
        if node.pages[0] > 0:
            self._count_for_all(FileOrigin.of(fd))
        else:
            self._note_use(header, node)

    def read_contents_sent(self, node: Inode) -> None:
        """The kernel has read the contents that came with the lookup.  Set the access time as that read would have."""
        self._count_for_all(node.origin)
        if (handle := self._handles.find_reader(node, ALL_JOBS)) is not None:
            with contextlib.suppress(OSError):  # the time stays as it is
                os.pread(self._session.files[handle].fd, 1, 0)

    def listed(self, directory: Inode) -> None:
        """The kernel reads a directory, and caches the listing like pages."""
        status = os.stat(directory.fd)
        self._count_for_all(FileOrigin.of(directory.fd))
        if directory.id not in self._cached:
            self._cached[directory.id] = _Cached(_used_at_open(status))
            directory.pages = status.st_ctime_ns, 0.0
        if not self._is_stable(directory, status):
            directory.pages = _NOT_DROPPED, 0.0

    def has_pages(self, node_id: int) -> bool:
        """Whether the kernel may cache contents or a listing, so that it must really get the attributes it is sent."""
        return node_id in self._cached

    def changes(self, node: Inode) -> None:
        """A job is about to change the file or its names, so it is not stable any more."""
        if node.kind == stat.S_IFREG and node.pages[0] > 0:
            node.pages = _NOT_DROPPED, 0.0
            self._session.ahead += invalidate_attributes(node.id)

    def forget(self, node_id: int) -> None:
        """The kernel has forgotten the node."""
        self._cached.pop(node_id, None)
        self._handles.close_reader(node_id, ALL_JOBS)

    def _add(self, node: Inode, status: os.stat_result, fd: int) -> _Cached:
        fd = fd if fd >= 0 else self._session.nodes.get(node.id).fd
        is_local = file_system_of(fd).is_watched
        self._cached[node.id] = cached = _Cached(_used_at_open(status), is_local, os.fstatvfs(fd).f_flag)
        return cached

    def _is_stable(self, node: Inode, status: os.stat_result) -> bool:
        if self._leases.mapped is not None:
            self._leases.mapped.update()  # the first search can end after the check before the first job
        return self._leases.shows_changes(status) and not (self._undo is not None and self._undo.has_changed(node.key))

    def _check_pages(
        self, node: Inode, status: os.stat_result, *, is_stable: bool, is_open: bool, is_new: bool = False
    ) -> bool:
        """Have stale pages dropped before the reply.  Returns False if the kernel must ask once more for that.

        The kernel ignores attributes that arrive after an invalidation (fuse_change_attributes in fs/fuse/inode.c).  So
        it gets changed attributes first, and the invalidation with its next request.
        """
        cached, version = self._cached[node.id], status.st_ctime_ns if is_stable else UNKNOWN_CTIME
        if cached.attributes != (attributes := _used_at_open(status)):
            cached.attributes, node.pages = attributes, (_NOT_DROPPED, 0.0)
            return False
        if node.pages[0] == version and (is_stable or not is_open):
            return True
        if not is_new:
            self._session.ahead += about_node(Extension.DROP_PAGES, node.id)
        node.pages = version, 0.0
        if is_stable and node.kind == stat.S_IFREG:
            self._count_if_read_unseen(node, status)
        return True

    def _count_if_read_unseen(self, node: Inode, status: os.stat_result) -> None:
        """No READ comes for an empty file, nor for one of which the host has a copy."""
        offers = self._session.offers
        if status.st_size == 0 or (offers is not None and offers.has(node.key)):
            self._count_for_all(self._origin_of(node))

    def _origin_of(self, node: Inode) -> FileOrigin | None:
        return FileOrigin.of(node.used_fd if node.used_fd >= 0 else self._session.nodes.get(node.id).fd)

    def _count_for_all(self, origin: FileOrigin | None) -> None:
        if self._undo is not None and origin is not None:
            self._session.cached_inputs.append(origin)

    def _note_use(self, header: Header, node: Inode) -> None:
        """A request of root without a job is the standing shim's.  The undo log is carrying out a SETATTR itself."""
        if self._undo is not None and (header.pid or header.uid) and header.opcode != Opcode.SETATTR:
            node.origin = self._origin_of(node)
            self._undo.opened_under_lease(header.pid, node.id)

    def _send_contents(self, fd: int, node: Inode, status: os.stat_result, *, may_push: bool) -> None:
        """Offer the digest of a large file, or send a small one unless it is about to be replaced."""
        session = self._session
        if status.st_size > PUSH_MAX_BYTES:
            if session.offers is not None and (offer := session.offers.offer(fd, node, status)):
                session.ahead += offer
                self._count_if_read_unseen(node, status)
        elif may_push and status.st_size and not node.name.endswith(COMPILATION.replaces):
            with contextlib.suppress(OSError):  # the kernel will read it
                if len(contents := self._read_unnoticed(fd, node, status)) == status.st_size:
                    node.origin = FileOrigin.of(fd)
                    session.ahead += about_node(Extension.CONTENTS, node.id, contents)
                    self.on_contents(node, contents)

    def _read_unnoticed(self, fd: int, node: Inode, status: os.stat_result) -> bytes:
        """Read a file without changing its access time.  Raises OSError if that is not possible."""
        flags = self._cached[node.id].mount_flags
        was_read = status.st_atime_ns > max(status.st_mtime_ns, status.st_ctime_ns, time.time_ns() - _ATIME_KEPT_NS)
        if flags & (os.ST_NOATIME | os.ST_RDONLY) or (flags & os.ST_RELATIME and was_read):
            return os.pread(fd, status.st_size + 1, 0)
        with open(os.open(str(fd), os.O_RDONLY | os.O_NOATIME | os.O_CLOEXEC), "rb", buffering=0) as file:
            return os.pread(file.fileno(), status.st_size + 1, 0)


def _lifetime_s(cached: _Cached, *, is_stable: bool) -> int:
    if is_stable:
        return COMPILER_LEASE_S
    return 0 if cached.has_name else 1
