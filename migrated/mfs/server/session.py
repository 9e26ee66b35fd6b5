"""The state of one file server connection: options, nodes, open files and identity.

It also builds the replies that several operations share. The operations are in ops_*.py. Each takes (session, header,
body) and returns the reply's body or raises OSError.
"""

import errno
import os
import socket
import stat
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from migrated.core.devices import mix_in_device, tag_atime, unique_inode
from migrated.linux import fs_syscalls
from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.content_offers import ContentOffers
from migrated.mfs.protocol.empty_xattrs import keeps_labels, lacking
from migrated.mfs.protocol.file_origin import FileOrigin
from migrated.mfs.protocol.fuse_structs import Header, WireError
from migrated.mfs.protocol.fuse_wire import encode_dev, name_at, pack_attr_out, pack_entry, split_seconds
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.open_leases import leased_handle
from migrated.mfs.server.caching.attr_leases import AttrLeases, Slot
from migrated.mfs.server.caching.dir_lease_grant import BODY_LEASE_S, DirLeaseGranter
from migrated.mfs.server.caching.dir_lease_table import DirLeaseTable, multi_user_table
from migrated.mfs.server.caching.invalidation import Invalidator
from migrated.mfs.server.caching.readdir_prefetch import TreeWalk
from migrated.mfs.server.caching.refresh import note_contents, note_rights
from migrated.mfs.server.caching.write_credits import Credits
from migrated.mfs.server.directory_notices import DirectoryNotices
from migrated.mfs.server.home_mounts import HomeMounts
from migrated.mfs.server.impersonation import Impersonator, is_searched_alike
from migrated.mfs.server.inode_table import FD_MARGIN, NodeTable
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.shared_descriptions import SharedDescription
from migrated.mfs.server.standing.inherited_files import ServedInheritance
from migrated.mfs.server.standing.leases import COMPILER_LEASE_S, LONG_LEASE_S, Leases, StandingLeases
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.standing.opens import StandingOpens

if TYPE_CHECKING:
    from migrated.mfs.server.locks import Locks

MAX_OPEN_FILES: Final = 1 << 20
DIRECTORY: Final = 0o040000
REGULAR: Final = 0o100000
SETTLED_S: Final = 60.0
"""A directory that changed more recently is considered likely to change again."""
_LISTED_MAX: Final = 1024
_XATTR_BATCH: Final = 32
_NS: Final = 1_000_000_000
_NODE_SHIFT: Final = 47
Entry = tuple[int, int, int, bytes]
"""A directory entry: the inode number shown to the guest, the next entry's offset, DT_* type and name."""


class OpenDirectory:
    """An open directory: buffered entries, the offset of the next one, and the subdirectories seen so far (`inner`)."""

    __slots__ = ("entries", "fd", "index", "inner", "node", "position")

    def __init__(self, fd: int, node: Inode) -> None:
        self.fd = fd
        self.node = node
        self.position = 0
        self.index = 0
        self.entries: list[Entry] = []
        self.inner: list[Inode] = []


class ServerSession:
    """The state of one connection. Takes ownership of `root_fd`, the exported root.

    `asker` is given for a multi-user server. If `locks` is None, the host's kernel handles locking.
    Raises OSError if the mode needs an inotify instance, and there is none.
    """

    def __init__(
        self,
        root_fd: int,
        options: ServerConfig,
        *,
        flush: bool,
        asker: Impersonator | None = None,
        locks: Locks | None = None,
    ) -> None:
        self.options = options
        self.close_reports_errors = flush
        self.flush = flush or options.writes_behind or locks is not None
        self.can_recall = False
        """Whether the proxy holds a request that fails with NEEDS_HOME, and has its job recalled."""
        self.maps_uncached = False
        """Whether the kernel can mmap a file that was opened for direct I/O (Linux 6.6)."""
        self.tags_devices = False
        self.has_no_opens = False
        """Whether the proxy has agreed to ServerMode.COMPILER."""
        self.locks = locks
        self.home_mounts = HomeMounts() if locks is None else locks.home_mounts
        self.uid = os.geteuid()
        self.gid = os.getegid()
        self.privileged = self.uid == 0
        self.impersonator = asker
        self.nodes = NodeTable(root_fd, options.max_fds, first_id=options.first_id)
        self.has_labels = keeps_labels(self.nodes.root)
        period_s = options.cache_s
        long_s = COMPILER_LEASE_S if options.mode is ServerMode.COMPILER else LONG_LEASE_S
        self.standing_leases = StandingLeases(self.nodes, period_s, long_s) if options.is_standing else None
        self.standing_opens = None if self.standing_leases is None else StandingOpens(self.standing_leases)
        self.attr_leases: Leases = self.standing_leases or AttrLeases(self.nodes, period_s, self.guards_names)
        self.watch = Invalidator(period_s, self.attr_leases) if options.watches else None
        self.offers: ContentOffers | None = None
        self.lookups: LookupJournal | None = None
        kept_s = period_s / 2
        self.walk = TreeWalk(self.nodes, kept_s)
        keeper = None
        if kept_s and self.watch is not None:
            held_s = long_s if options.is_standing else max(kept_s, BODY_LEASE_S)
            keeper = self.watch.dir_leases = DirLeaseTable(self.watch.fd, held_s, owns_fd=False)
        elif kept_s and asker is not None:
            keeper = multi_user_table(kept_s)
        self.dir_leases = None if keeper is None else DirLeaseGranter(self, keeper)
        self.closed_files: socket.socket | None = None
        self.directory_notices: DirectoryNotices | None = None
        self.inherited: ServedInheritance | None = None
        self.common: dict[tuple[int, int], SharedDescription] = {}
        self.uncached_names: set[tuple[int, int]] = set()
        """The directories that the kernel must look up at each use (see undo/recorder)."""
        self.notes_origins = False
        """For the undo logs: whether each open sets `Inode.origin`, and each `read_link` adds to `cached_inputs`."""
        self.cached_inputs: deque[FileOrigin] = deque()
        """The links and files that any job can read from now on without a request."""
        self.kernel_directory: Inode | None = None
        self.kernel_files: list[Inode] = []
        self.files: dict[int, ServedFile] = {}
        self.closing = threading.Lock()
        """Held to remove one of `files`, since another thread uses their descriptors (see job_files)."""
        self.ended_jobs: deque[int] = deque()
        """With `has_no_opens`: the jobs whose files that thread has released, and for which no RELEASE will come."""
        self.promised: dict[tuple[int, int], tuple[int, int]] = {}
        """For each file with held writes: the size and the mtime, in nanoseconds, that they give it."""
        self.write_failed: Callable[[int, int], None] = lambda job, error: None
        """Is given the job and the errno when a write fails that the job takes for done (see undo/failed_writes)."""
        self.requester = 0
        """The PID field of the current request.  On a standing connection it holds a job's number."""
        self.directories: dict[int, OpenDirectory] = {}
        self._next_handle = 1
        os.umask(0)
        self._umask = 0
        self._fs_ids = (self.uid, self.gid)
        self.after_reply = bytearray()
        """Messages for the proxy to send after the current reply."""
        self.ahead = bytearray()
        """Messages for the proxy to send before the current reply."""
        self.listed: deque[int] = deque(maxlen=_LISTED_MAX)
        """Recently listed nodes. A request for the xattrs of one, as by `ls -l`, predicts requests for its siblings."""
        self.xattr_report_budget = 0
        """How many more listings are followed by a report of the xattrs that their files lack."""
        self.xattr_queue: deque[int] = deque(maxlen=_LISTED_MAX)
        """The nodes whose missing xattrs are to be reported next."""
        self.directory_prefetch_budget = 0
        """How many more times the attributes of a changed directory are prefetched. Reset when the kernel asks."""
        self.credits = Credits() if options.writes_behind else None
        self.write_behind_done = self.write_behind_reported = 0
        """Write-behind bytes carried out, and how many of them have been reported to the proxy."""
        self._timeout = split_seconds(period_s)

    def close(self) -> None:
        """Close everything the guest had open."""
        if self.locks is not None:
            self.locks.close()
        for file in self.files.values():
            os.close(file.fd)
        for directory in self.directories.values():
            os.close(directory.fd)
        self.files.clear()
        self.directories.clear()
        self.nodes.close()
        if self.watch is not None:
            self.watch.close()
        if self.dir_leases is not None:
            self.dir_leases.table.close()

    def add_kernel_files(self, fds: Iterable[int]) -> None:
        """Serve these open files in KERNEL_DIRECTORY, by their index. Takes ownership of them."""
        self.kernel_files = [self.nodes.permanent(fd, REGULAR) for fd in fds]
        self.kernel_directory = self.nodes.second(self.nodes.root) if self.kernel_files else None

    @property
    def is_arriving(self) -> bool:
        """Whether the guest is still being restored, so that the move can still be aborted."""
        return self.locks is not None and self.locks.is_arriving

    @property
    def user(self) -> int:
        """The user with whose permissions the current request runs."""
        return self.uid if self.impersonator is None else self.impersonator.uid

    def file(self, handle: int) -> ServedFile:
        """Return the open file with this handle. Raises OSError EBADF if there is none."""
        file = self.files.get(handle) or self.files.get(leased_handle(handle))
        if file is None:
            raise OSError(errno.EBADF, "unknown file handle")
        return file

    def unshared_file(self, handle: int) -> ServedFile:
        """Like `file`, but a handle that is derived from an open lease gets its own, until it is released."""
        if handle not in self.files:
            leased = self.file(handle)
            self.files[handle] = ServedFile(os.dup(leased.fd), leased.node)
            leased.node.handles += 1
        return self.files[handle]

    def directory(self, handle: int) -> OpenDirectory:
        """Return the open directory with this handle. Raises OSError EBADF if there is none."""
        directory = self.directories.get(handle)
        if directory is None:
            raise OSError(errno.EBADF, "unknown directory handle")
        return directory

    def new_handle(self) -> int:
        """Allocate a handle for a file or directory being opened. Raises OSError EMFILE if too many are open."""
        if len(self.files) + len(self.directories) >= MAX_OPEN_FILES:
            raise OSError(errno.EMFILE, "too many open files")
        handle = self._next_handle
        self._next_handle += 1
        return handle

    def read_link(self, node_id: int) -> bytes:
        """The target of a symbolic link. Raises OSError."""
        fd = self.nodes.get(node_id).fd
        if self.notes_origins and (origin := FileOrigin.of(fd)) is not None:
            self.cached_inputs.append(origin)
        return os.readlink(b"", dir_fd=fd)

    def create_as(self, header: Header, umask: int) -> None:
        """Make new files use the requester's owner and umask, as far as this process is permitted to."""
        if umask != self._umask:
            os.umask(umask & 0o777)
            self._umask = umask
        ids = (header.uid, header.gid)
        if ids != self._fs_ids and self.impersonator is None:
            fs_syscalls.set_fs_ids(*ids)
            self._fs_ids = ids

    def open_retrying(self, path: str | bytes, flags: int, mode: int = 0, dir_fd: int | None = None) -> int:
        """Like os.open, but on EMFILE close the descriptors of idle nodes and try once more."""
        try:
            return os.open(path, flags | os.O_CLOEXEC, mode, dir_fd=dir_fd)
        except OSError as error:
            if error.errno != errno.EMFILE or not self.nodes.make_room(FD_MARGIN):
                raise
            return os.open(path, flags | os.O_CLOEXEC, mode, dir_fd=dir_fd)

    def open_at_home(self, fd: int, flags: int, mode: int = 0, name: bytes = b"") -> int:
        """Open the file `fd`, or `name` in that directory.  For writing, it uses home's mounts.  Raises OSError."""
        with (self.home_mounts if flags & os.O_ACCMODE else HomeMounts()).found(fd) as there:
            return self.open_retrying(name or str(there), flags, mode, there if name else None)

    def shown_ino(self, device: int, ino: int, kind: int) -> int:
        """The inode number that the host's kernel sees.

        Files keep their own on every device, since programs such as SQLite compare them across a migration. Directories
        on other devices get distinct numbers, or tree walkers would mistake /home for a loop back to /.
        """
        if self.has_no_opens:
            return unique_inode(ino, device)
        if kind == DIRECTORY and device != self.nodes.root_dev:
            ino = mix_in_device(ino, device)
        return ino if self.tags_devices else (ino ^ self.options.node << _NODE_SHIFT) & 0x7FFFFFFFFFFFFFFF

    def attributes(self, st: os.stat_result) -> tuple[int, ...]:
        """Convert a stat result to the fields of a FUSE `Attr`, as the guest is to see them."""
        if self.offers is not None:
            self.ahead += self.offers.withdrawal(st)
        if self.inherited is not None and self.credits is not None and self.nodes.knows(st):
            self.ahead += self.credits.withdrawal((st.st_dev, st.st_ino))
        mode, ino, device, links, uid, gid, size, atime_s, _, ctime_s = st
        mtime_ns = st.st_mtime_ns if self.locks is None else self.locks.shown_mtime_ns(st)
        if self.promised and (promised := self.promised.get((device, ino))):
            size, mtime_ns = max(size, promised[0]), max(mtime_ns, promised[1])
        if (node := self.nodes.with_key((device, ino))) is not None:
            note_contents(node, size if stat.S_ISREG(mode) else 0, mtime_ns, self.requester)
            note_rights(node, (mode, uid, gid))
            node.ctime_and_links = st.st_ctime_ns, links
            if self.watch is not None:
                self.watch.awaiting.discard(node.id)
        mtime_s, mtime_ns = divmod(mtime_ns, _NS)
        rdev, atime_s = st.st_rdev, int(atime_s)
        if self.tags_devices:
            atime_s = tag_atime(atime_s, 0 if device == self.nodes.root_dev else device)
        return (
            self.shown_ino(device, ino, mode & 0o170000),
            size,
            st.st_blocks,
            atime_s,
            mtime_s,
            int(ctime_s),
            st.st_atime_ns % _NS,
            mtime_ns,
            st.st_ctime_ns % _NS,
            mode,
            links,
            uid if self.impersonator is None else self.impersonator.shown_owner(uid),
            gid,
            encode_dev(os.major(rdev), os.minor(rdev)) if rdev else 0,
            st.st_blksize,
            0,
        )

    def guards_names(self, directory: Inode) -> bool:
        """Whether each use of a name in the directory must reach the server, which alone knows who may search it."""
        return self.impersonator is not None and not is_searched_alike(directory)

    def may_lease(self, directory: Inode) -> bool:
        """Whether names in the directory may get attribute leases. Home cannot check each access to a leased name."""
        is_map = directory.id in self.nodes.automount_maps
        return self.attr_leases.are_enabled and not is_map and not self.guards_names(directory)

    def watch_file(self, node: Inode, status: os.stat_result) -> None:
        """Have a file's changes reported, whichever of its names they are made through."""
        if self.watch is not None:
            self.watch.watch_file(node, status)

    def lacks_watch(self, node: Inode) -> bool:
        """Whether the kernel must not cache the node, since no invalidation would come at a change."""
        return self.watch is not None and self.watch.lacks_watch(node)

    def entry(self, node: Inode, st: os.stat_result, slot: Slot | None = None, *, is_passing: bool = False) -> bytes:
        """Build the reply to LOOKUP or to a request that creates a name: the node's id, attributes and cache timeouts.

        Pass the directory id and name as `slot` to allow an attribute lease on that name. `is_passing` forbids the
        kernel to cache the name, so that it looks the name up again at the next use.
        """
        self.watch_file(node, st)
        is_passing |= slot is None and node.parent is not None and self.guards_names(node.parent)
        if self.lacks_watch(node):
            entry, attr, slot = (0, 0), (0, 0), None
        elif is_passing or node.key in self.uncached_names:
            entry, attr, slot = (0, 0), self._timeout, None
        elif node.is_inherited:
            entry = attr = 0, 0
        else:
            entry = attr = self._timeout
        if self.attr_leases.record(node, st, slot, time.monotonic()):
            entry = attr = self.attr_leases.lease_s(node), 0
        # The kernel checks no ACL for a file's owner.
        is_checked = node.kind == DIRECTORY or st.st_uid != self.user
        self.track(node, with_lacking=is_checked)
        attributes = self.attributes(st)
        if node.needs_getattr:
            attr = 0, 0
        return pack_entry(node.id, 0, entry[0], attr[0], entry[1], attr[1], *attributes)

    def remembers_missing(self, directory: Inode) -> bool:
        """Whether the kernel may cache missing names in this directory.

        It may in system directories, where compilers, loaders and shells keep searching for the same names. Elsewhere
        it is unsafe: a new file's invalidation could arrive after the reply about a later file, and jobs create a
        second file to signal that the first is ready.
        """
        if self.watch is None or directory.id in self.nodes.automount_maps:
            return False
        if self.has_no_opens:  # a compiler waits for no file, and each job's start waits for the invalidations
            return file_system_of(directory.fd).is_watched
        status = os.stat(directory.fd)
        is_system_directory = status.st_uid == 0 != self.uid and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
        return is_system_directory and time.time() - status.st_mtime > SETTLED_S

    def missing(self) -> bytes:
        """Build the LOOKUP reply that makes the kernel cache a name as missing."""
        return pack_entry(0, 0, self._timeout[0], 0, self._timeout[1], *(0,) * 17)

    def cached_as_missing(self, directory: Inode, name: bytes) -> bytes:
        """Record a failed lookup. Returns the reply that makes the kernel cache it, or empty if it must not."""
        if self.watch is None or not self.remembers_missing(directory):
            return b""
        if self.standing_leases is None:
            return self.missing() if self.watch.awaits(directory, name) else b""
        lease_s = self.watch.enter(directory) and self.standing_leases.record_missing(directory, name, time.monotonic())
        return pack_entry(0, 0, lease_s, *(0,) * 19) if lease_s else b""

    def track(self, node: Inode, *, with_lacking: bool = True) -> None:
        """Track `node` for invalidation because it is in the current reply, and report which xattrs it lacks."""
        if self.watch is not None:
            self.watch.record(node)
        if with_lacking:
            self.after_reply += lacking([(node, self.cache_s(node))], has_labels=self.has_labels)

    def expect_xattr_requests(self, directory: Inode | None) -> None:
        """Queue the recently listed nodes of this directory for a report of their missing xattrs."""
        listed = list(self.listed)
        self.listed.clear()
        for node_id in listed:
            if (node := self.nodes.known(node_id)) is not None:
                (self.xattr_queue if node.parent is directory else self.listed).append(node_id)

    def report_missing_xattrs(self) -> None:
        """Report the missing xattrs of the next batch of queued nodes. Batching lets the first reports arrive early."""
        some = [self.xattr_queue.popleft() for _ in range(min(len(self.xattr_queue), _XATTR_BATCH))]
        now, least_s = time.monotonic(), self.options.cache_s
        files = []
        for node in filter(None, map(self.nodes.known, some)):
            if (believed_s := self.attr_leases.left_s(node, now)) <= least_s:
                believed_s = least_s
                self.track(node, with_lacking=False)  # a leased node is tracked through its lease
            files.append((node, believed_s))
        self.after_reply += lacking(files, has_labels=self.has_labels)

    def cache_s(self, node: Inode) -> float:
        """How long the kernel may cache what it is sent about `node` now."""
        if self.lacks_watch(node):
            return 0.0
        return max(self.options.cache_s, self.attr_leases.left_s(node, time.monotonic()))

    def passing_attr_out(self, node: Inode) -> bytes:
        """Like `attr_out` for the open `node`, without a lease."""
        status = os.stat(node.fd)
        self.attr_leases.record_unleased(node, status)
        attributes = self.attributes(status)
        is_uncached = node.needs_getattr or node.is_inherited or self.lacks_watch(node)
        return pack_attr_out(*((0, 0) if is_uncached else self._timeout), *attributes)

    def attr_out(self, st: os.stat_result, node: Inode | None = None) -> bytes:
        """Build the reply to GETATTR or SETATTR. Pass `node` if its attribute lease may be renewed."""
        if stat.S_ISFIFO(st.st_mode) or (node is not None and node.is_inherited):
            return pack_attr_out(0, 0, *self.attributes(st))
        if node is not None and self.lacks_watch(node):
            self.attr_leases.record_unleased(node, st)
            return pack_attr_out(0, 0, *self.attributes(st))
        if node is not None and self.attr_leases.record_attributes(node, st, time.monotonic()):
            return pack_attr_out(self.attr_leases.lease_s(node), 0, *self.attributes(st))
        return pack_attr_out(*self._timeout, *self.attributes(st))


class AnsweredLater(Exception):
    """Raised by an operation whose reply is deferred, or was already given by the proxy."""


FuseOperation = Callable[[ServerSession, Header, memoryview], bytes]


def checked_name(body: memoryview, offset: int) -> tuple[bytes, int]:
    """The single path component at `offset`, and the offset after it. Raises WireError."""
    name, end = name_at(body, offset)
    if not name or b"/" in name:
        raise WireError("not a file name")
    return name, end
