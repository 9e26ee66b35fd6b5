"""State of one file server connection: options, nodes, open files, and the identity it acts under.

Owns: what the operations share, and the forms of answers common to several of them. The operations themselves
are in ops_*.py; each takes (session, header, body) and returns the body of the answer or raises OSError.
"""

from __future__ import annotations

import errno
import os
import stat
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from migrated.core.devices import told_apart
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.empty_xattrs import keeps_labels, lacking
from migrated.mfs.protocol.fuse_constants import ROOT_ID
from migrated.mfs.protocol.fuse_structs import Header, WireError
from migrated.mfs.protocol.fuse_wire import encode_dev, name_at, pack_attr_out, pack_entry, split_seconds
from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.attr_leases import PROMISED_S, Promises, Slot
from migrated.mfs.server.dir_lease_grant import RosterMaker
from migrated.mfs.server.dir_lease_table import RosterKeeper, keeper_for_everybody
from migrated.mfs.server.impersonation import Asker, is_searched_by_mode
from migrated.mfs.server.inode_table import FD_MARGIN, NodeTable
from migrated.mfs.server.inotify_log import Chronicle
from migrated.mfs.server.invalidation import watch
from migrated.mfs.server.open_file import OpenFile
from migrated.mfs.server.readdir_prefetch import Walk
from migrated.mfs.server.shared_descriptions import CommonFile
from migrated.mfs.server.socket_files import SOCKET, Doors
from migrated.mfs.server.write_credits import Credits

if TYPE_CHECKING:
    from migrated.mfs.server.locks import Locks

MAX_OPEN_FILES: Final = 1 << 20
DIRECTORY: Final = 0o040000
REGULAR: Final = 0o100000
SETTLED_S: Final = 60.0
"""A directory that was changed less long ago may be changed again in a moment."""
_LISTED_MAX: Final = 1024
_TOLD_AT_ONCE: Final = 32
_NS: Final = 1_000_000_000
_NODE_SHIFT: Final = 47
Entry = tuple[int, int, int, bytes]
"""Inode number as it is shown, position behind the entry, DT_*, name."""


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """Policy of a file server; times in seconds, sizes in bytes.

    entry_timeout_s, attr_timeout_s: how long the guest's kernel may believe names and attributes that
    are not promised (see promises).
    keep_cache: file pages stay cached over open while size and mtime stay. writeback: only for trees nobody else
    writes to. flush: None decides by the file systems exported (close() reports errors only on network ones).
    max_fds: O_PATH descriptors, None takes it from the process's limit. heartbeat_s: while one request takes longer,
    the guest's node hears so often that this node is alive. first_id, node: where one mount shows the files of several
    nodes, the id of this root, and the node whose number tells its inodes from those of others. watch: let the kernel
    know when home changes what it still believes. foretold: paths that will be looked up at once (see foretelling).
    ahead: the guest's end may answer small writes itself (see written_ahead).
    """

    entry_timeout_s: float = 1.0
    attr_timeout_s: float = 1.0
    keep_cache: bool = True
    writeback: bool = False
    posix_acl: bool = True
    flush: bool | None = None
    max_write: int = 256 << 10
    max_readahead: int = 256 << 10
    max_fds: int | None = None
    request_timeout_s: int = 0
    heartbeat_s: float = 5.0
    first_id: int = ROOT_ID
    node: int = 0
    watch: bool = False
    foretold: tuple[str, ...] = ()
    ahead: bool = False


class OpenDirectory:
    """An open directory: entries read ahead and the position before the next of them; `inner`: see walks."""

    __slots__ = ("entries", "fd", "index", "inner", "node", "position")

    def __init__(self, fd: int, node: Node) -> None:
        self.fd = fd
        self.node = node
        self.position = 0
        self.index = 0
        self.entries: list[Entry] = []
        self.inner: list[Node] = []


class Session:
    """One connection; `root_fd` (owned from now on) is the directory exported as root. `asker`: for many users;
    `locks`: None leaves locks to the guest's kernel.
    """

    def __init__(
        self,
        root_fd: int,
        options: ServerOptions,
        *,
        flush: bool,
        asker: Asker | None = None,
        locks: Locks | None = None,
    ) -> None:
        self.options = options
        self.hears_errors = flush
        self.flush = flush or options.ahead or locks is not None
        self.maps_uncached = False
        """Whether the kernel can map a file that is used without its cache (Linux 6.6)."""
        self.locks = locks
        self.uid = os.geteuid()
        self.gid = os.getegid()
        self.privileged = self.uid == 0
        self.asker = asker
        self.nodes = NodeTable(root_fd, options.max_fds, first_id=options.first_id)
        self.has_labels = keeps_labels(self.nodes.root)
        self.promises = Promises(self.nodes, min(options.entry_timeout_s, options.attr_timeout_s))
        believed_s = max(options.entry_timeout_s, options.attr_timeout_s)
        self.watch = watch(believed_s, self.promises) if options.watch else None
        kept_s = min(options.entry_timeout_s, options.attr_timeout_s) / 2
        self.walk = Walk(self.nodes, kept_s)
        keeper = None
        if kept_s and self.watch is not None:
            keeper = self.watch.rosters = RosterKeeper(self.watch.fd, kept_s, owns_fd=False)
        elif kept_s and asker is not None:
            keeper = keeper_for_everybody(kept_s)
        self.rosters = None if keeper is None else RosterMaker(self, keeper)
        self.chronicle = Chronicle(self.nodes)
        self.doors: Doors | None = None
        self.common: dict[tuple[int, int], CommonFile] = {}
        self.files: dict[int, OpenFile] = {}
        self.directories: dict[int, OpenDirectory] = {}
        self._next_handle = 1
        os.umask(0)
        self._umask = 0
        self._fs_ids = (self.uid, self.gid)
        self.asides = bytearray()
        """Messages for the guest's end that go with the answer."""
        self.ahead = bytearray()
        """The same, before the answer."""
        self.listed: deque[int] = deque(maxlen=_LISTED_MAX)
        """Who asks for the extended attributes of one of these nodes, as `ls -l` does, will ask for all beside it."""
        self.listings_to_tell = 0
        """Since he has, so many more listings are followed by what their files lack."""
        self.to_tell: deque[int] = deque(maxlen=_LISTED_MAX)
        """Those of them that he is about to ask for."""
        self.directories_to_tell = 0
        """So many more times a changed directory is foretold, since the kernel has asked for one."""
        self.credits = Credits() if options.ahead else None
        self.done_ahead = self.told_ahead = 0
        """Bytes written that the guest's end has answered for, and what it knows of that."""
        self._entry = split_seconds(options.entry_timeout_s)
        self._attr = split_seconds(options.attr_timeout_s)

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
        self.chronicle.close()
        if self.watch is not None:
            self.watch.close()
        if self.rosters is not None:
            self.rosters.keeper.close()

    @property
    def is_arriving(self) -> bool:
        """Whether the guest is still being restored, and may be called off."""
        return self.locks is not None and self.locks.is_arriving

    @property
    def user(self) -> int:
        """With whose rights the request is carried out."""
        return self.uid if self.asker is None else self.asker.uid

    def file(self, handle: int) -> OpenFile:
        """The open file; raises OSError EBADF."""
        file = self.files.get(handle)
        if file is None:
            raise OSError(errno.EBADF, "unknown file handle")
        return file

    def directory(self, handle: int) -> OpenDirectory:
        """The open directory; raises OSError EBADF."""
        directory = self.directories.get(handle)
        if directory is None:
            raise OSError(errno.EBADF, "unknown directory handle")
        return directory

    def new_handle(self) -> int:
        """A number no open file or directory of this connection has; raises OSError EMFILE."""
        if len(self.files) + len(self.directories) >= MAX_OPEN_FILES:
            raise OSError(errno.EMFILE, "too many open files")
        handle = self._next_handle
        self._next_handle += 1
        return handle

    def create_as(self, header: Header, umask: int) -> None:
        """Let files made next belong to the caller, with its umask, as far as this process may do that."""
        if umask != self._umask:
            os.umask(umask & 0o777)
            self._umask = umask
        ids = (header.uid, header.gid)
        if ids != self._fs_ids and self.asker is None:
            fs_syscalls.set_fs_ids(*ids)
            self._fs_ids = ids

    def open_retrying(self, path: str | bytes, flags: int, mode: int = 0, dir_fd: int | None = None) -> int:
        """os.open() that gives up idle O_PATH descriptors when the process has none left."""
        try:
            return os.open(path, flags | os.O_CLOEXEC, mode, dir_fd=dir_fd)
        except OSError as error:
            if error.errno != errno.EMFILE or not self.nodes.make_room(FD_MARGIN):
                raise
            return os.open(path, flags | os.O_CLOEXEC, mode, dir_fd=dir_fd)

    def shown_ino(self, device: int, ino: int, kind: int) -> int:
        """Inode number the guest sees.

        Files keep their own, on every device: programs such as SQLite compare them before and after a migration.
        Directories of other devices are told apart, or tree walkers would take /home for a loop to /.
        """
        if kind == DIRECTORY and device != self.nodes.root_dev:
            ino = told_apart(ino, device)
        return (ino ^ self.options.node << _NODE_SHIFT) & 0x7FFFFFFFFFFFFFFF

    def attributes(self, st: os.stat_result) -> tuple[int, ...]:
        """The 16 fields of an Attr."""
        mode, ino, device, links, uid, gid, size, atime_s, _, ctime_s = st
        mtime_ns = st.st_mtime_ns if self.locks is None else self.locks.shown_mtime_ns(st)
        mtime_s, mtime_ns = divmod(mtime_ns, _NS)
        rdev = st.st_rdev
        return (
            self.shown_ino(device, ino, mode & 0o170000),
            size,
            st.st_blocks,
            int(atime_s),
            mtime_s,
            int(ctime_s),
            st.st_atime_ns % _NS,
            mtime_ns,
            st.st_ctime_ns % _NS,
            mode,
            links,
            uid,
            gid,
            encode_dev(os.major(rdev), os.minor(rdev)) if rdev else 0,
            st.st_blksize,
            0,
        )

    def may_promise(self, directory: Node) -> bool:
        """Whether the kernel may believe names in it for long: then nobody asks here before he uses them."""
        return self.promises.are_of_use and (self.asker is None or is_searched_by_mode(directory))

    def entry(self, node: Node, st: os.stat_result, slot: Slot | None = None, *, is_passing: bool = False) -> bytes:
        """Answer of LOOKUP, and of everything that makes a name.

        `slot`: where it was found, if that may be promised.  `is_passing`: it is to be looked up at its next use.
        """
        if is_passing or node.kind == SOCKET:  # whether somebody has bound that is to be asked each time
            entry, attr, slot = (0, 0), self._attr, None
        else:
            entry, attr = self._entry, self._attr
        if self.promises.told(node, st, slot, time.monotonic()):
            entry = attr = PROMISED_S, 0
        # No access list counts for a file's owner.
        is_checked = node.kind == DIRECTORY or st.st_uid != self.user
        self.tells_of(node, with_lacking=is_checked)
        return pack_entry(node.id, 0, entry[0], attr[0], entry[1], attr[1], *self.attributes(st))

    def remembers_missing(self, directory: Node) -> bool:
        """Whether it is one of the system's, in which compilers, loaders and shells look for the same names in vain.

        Elsewhere the kernel is to remember no missing name: the news of a file may reach it after the answer about a
        younger one, and jobs make a second file to say that the first is ready.
        """
        if self.watch is None:
            return False
        status = os.stat(directory.fd)
        is_the_systems = status.st_uid == 0 != self.uid and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
        return is_the_systems and time.time() - status.st_mtime > SETTLED_S

    def missing(self) -> bytes:
        """Answer of LOOKUP by which the kernel remembers that there is no such name."""
        return pack_entry(0, 0, self._entry[0], 0, self._entry[1], *(0,) * 17)

    def tells_of(self, node: Node, *, with_lacking: bool = True) -> None:
        """The guest's kernel is told of `node` with this answer, and its pump which extended attributes it lacks."""
        if self.watch is not None:
            self.watch.told(node)
        if with_lacking and self.options.posix_acl:
            self.asides += lacking([(node, self.believed_s(node))], has_labels=self.has_labels)

    def expect_questions(self, directory: Node | None) -> None:
        """All that is `listed` of this directory will be asked about."""
        listed = list(self.listed)
        self.listed.clear()
        for node_id in listed:
            if (node := self.nodes.known(node_id)) is not None:
                (self.to_tell if node.parent is directory else self.listed).append(node_id)

    def tell_listed(self) -> None:
        """Tell what the next few of `to_tell` lack: who asks for them one by one need not wait for the last."""
        some = [self.to_tell.popleft() for _ in range(min(len(self.to_tell), _TOLD_AT_ONCE))]
        now, least_s = time.monotonic(), self.options.attr_timeout_s
        files = []
        for node in filter(None, map(self.nodes.known, some)):
            if (believed_s := self.promises.left_s(node, now)) <= least_s:
                believed_s = least_s
                self.tells_of(node, with_lacking=False)  # of what is promised, the watch knows by that
            files.append((node, believed_s))
        if self.options.posix_acl:
            self.asides += lacking(files, has_labels=self.has_labels)

    def believed_s(self, node: Node) -> float:
        """For how long the kernel may believe what it is told of `node` now."""
        return max(self.options.attr_timeout_s, self.promises.left_s(node, time.monotonic()))

    def attr_out(self, st: os.stat_result, node: Node | None = None) -> bytes:
        """Answer of GETATTR and SETATTR.  `node`: whose they are, if a promise of that may be renewed."""
        is_promised = node is not None and self.promises.told_again(node, st, time.monotonic())
        return pack_attr_out(*((PROMISED_S, 0) if is_promised else self._attr), *self.attributes(st))


class AnsweredLater(Exception):
    """No answer now: it comes from whatever the operation waits for, or was given ahead."""


Operation = Callable[[Session, Header, memoryview], bytes]


def checked_name(body: memoryview, offset: int) -> tuple[bytes, int]:
    """A name that is one path component, and the offset behind it; raises WireError."""
    name, end = name_at(body, offset)
    if not name or b"/" in name:
        raise WireError("not a file name")
    return name, end
