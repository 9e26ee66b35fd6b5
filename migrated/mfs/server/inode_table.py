"""The inode table: maps the node ids that the host's kernel knows to files at home.

It keeps the kernel's lookup counts and one O_PATH descriptor per node in use. At the descriptor limit, nodes not used
recently are *closed*. A closed node is reopened by its parent and name, and fails with ESTALE if that leads to a
different inode. A node whose name no longer leads to it keeps its descriptor.

No node stands for the empty directory beneath an automount point. A job gets a stand-in for it, and /mfs mounts it.

The working directory must be /proc/self/fd, so that "17" is the path of descriptor 17.
"""

import contextlib
import errno
import os
import resource
import stat
from collections import deque
from collections.abc import Callable, Collection
from itertools import chain
from typing import Final

from migrated.linux.cached_stat import mount_id_at
from migrated.mfs.protocol.fuse_constants import ROOT_ID
from migrated.mfs.protocol.inode import Inode, Key
from migrated.mfs.protocol.stand_ins import StandIn
from migrated.mfs.server.automounts import is_autofs, is_unmounted_point
from migrated.mfs.server.open_fd_access import Grants

MAX_NODES: Final = 2_000_000
"""Inodes one guest kernel may hold; beyond it lookups fail with ENFILE."""
FD_MARGIN: Final = 128
"""Descriptors of the process's limit that stay free for one request's needs."""
MAX_DEPTH: Final = 4096
"""Limit on the chain of closed ancestors to reopen. No real path is this deep."""
_CONTESTED_MAX: Final = 8
_DOTS: Final = (b".", b"..")
_FOR_EVER: Final = 1 << 62
_DIRECTORY: Final = 0o040000
_REGULAR: Final = 0o100000
_PATH_FLAGS: Final = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


class NodeTable:
    """All nodes of one connection.

    `max_fds` limits the O_PATH descriptors kept between requests; None uses the process's limit. `first_id` is the id
    under which the kernel addresses the root before looking it up (see core/fuse_root.py). The root's own id and all
    others follow it.
    """

    def __init__(
        self, root_fd: int, max_fds: int | None = None, max_nodes: int = MAX_NODES, first_id: int = ROOT_ID
    ) -> None:
        status = os.stat(root_fd)
        key = (status.st_dev, status.st_ino)
        self.root = Inode(first_id + 1, root_fd, key, status.st_mode & 0o170000, None, b"")
        self.root_dev = status.st_dev
        self._limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        self.max_fds = self._limit if max_fds is None else max_fds
        self.max_nodes = max_nodes
        self._by_id = {first_id: self.root, self.root.id: self.root}
        self._by_key = {key: self.root}
        self._open: dict[int, Inode] = {}
        self._closed_names: dict[tuple[int, bytes], Inode] = {}
        self._next = self.root.id + 1
        self._making_room = False
        self.grants = Grants()
        self.has_stand_ins = False
        """Whether a lookup raises StandIn, which needs a host that can recall the job."""
        self.automount_maps: set[int] = set()
        """The ids of the directories of autofs. Only a job's own lookup may try a name in one."""
        self.on_forget: Callable[[int], None] = lambda node_id: None
        self.contested: deque[tuple[int, bytes]] = deque(maxlen=_CONTESTED_MAX)
        """Directory and name of the latest files that were replaced at home between their lookup and their use."""

    def __len__(self) -> int:
        return len(self._by_id)

    @property
    def crowded(self) -> bool:
        """Whether the descriptor limit is reached, so that a bulk request should open no more nodes."""
        return len(self._open) >= self.max_fds

    @property
    def descriptors(self) -> int:
        """How many nodes are open."""
        return len(self._open)

    def get(self, number: int) -> Inode:
        """Return the node with this id, reopening it if it is closed.

        Raises OSError ESTALE if the id is unknown or the node cannot be reopened.
        """
        node = self._by_id.get(number)
        if node is None:
            raise OSError(errno.ESTALE, "unknown node")
        if node.fd < 0:
            self._reopen(node)
        node.used = True
        return node

    def known(self, number: int) -> Inode | None:
        """Return the node with this id without opening it, or None if the id is unknown."""
        return self._by_id.get(number)

    def knows(self, status: os.stat_result) -> bool:
        """Whether the kernel knows the inode."""
        return (status.st_dev, status.st_ino) in self._by_key

    def with_key(self, key: Key) -> Inode | None:
        """The node by which the kernel knows the file with this device and inode number under its names."""
        return self._by_key.get(key)

    def path(self, number: int) -> str:
        """Path of the inode itself (also when it is a symbolic link), relative to /proc/self/fd."""
        return str(self.get(number).fd)

    def lookup(self, parent: Inode, name: bytes, *, may_mount: bool = True) -> tuple[Inode, os.stat_result]:
        """Look up `name` in `parent` and increment the node's lookup count. Raises OSError.

        Only directories get a descriptor at once, since a working directory must survive being renamed at home.
        Without `may_mount`, a new directory that may be an automount point gives EAGAIN.
        """
        try:
            status = os.stat(name, dir_fd=parent.fd, follow_symlinks=False)
        except PermissionError:
            granted = self.grants.open_name(parent.key, name)
            if granted is None:
                raise
            return self._adopt(granted, parent, name)
        kind = status.st_mode & 0o170000
        key = (status.st_dev, status.st_ino)
        slot = (parent.id, name)
        node = self._node_for(key, parent, name)
        if node is None or node.kind != kind:
            if kind == _DIRECTORY and not may_mount and (key[0] != parent.key[0] or parent.id in self.automount_maps):
                raise OSError(errno.EAGAIN, "it may be an automount point")
            if kind == _DIRECTORY or slot in self._closed_names:
                return self.hold(parent, name)
            return self._add_closed(key, kind, parent, name), status
        if mount_id := self.second_mount(node, parent, name):
            raise StandIn(mount_id, node.id, status)
        node.refs += 1
        if node is self.root or name in _DOTS:
            return node, status
        if node.fd >= 0:
            node.parent = parent
            node.name = name
        elif slot not in self._closed_names:
            self._move_closed(node, parent, name)
        return node, status

    def hold(self, parent: Inode, name: bytes) -> tuple[Inode, os.stat_result]:
        """Like `lookup`, but opens the node, so that it stays usable if the name changes."""
        try:
            fd = self._open_path(name, parent.fd, _DIRECTORY)
        except NotADirectoryError:
            fd = self._open_path(name, parent.fd, _REGULAR)
        try:
            status = os.stat(fd)
            is_directory = stat.S_ISDIR(status.st_mode)
            if is_directory and self.has_stand_ins and is_unmounted_point(fd, status):
                raise StandIn(os.minor(status.st_dev), status.st_ino, status, is_automount=True)
            is_map = is_directory and is_autofs(fd)
            node = self._by_key.get((status.st_dev, status.st_ino))
            if node is not None and (mount_id := self.second_mount(node, parent, name)):
                raise StandIn(mount_id, node.id, status)
        except OSError:
            os.close(fd)
            raise
        node, status = self._adopt(fd, parent, name)
        if is_map:
            self.automount_maps.add(node.id)
        return node, status

    def second_mount(self, node: Inode, parent: Inode, name: bytes) -> int:
        """The id of the mount through which `name` in the open `parent` leads to `node`; 0 if it is the node's own."""
        if not self.has_stand_ins or name in _DOTS:
            return 0
        if (node.fd < 0 or node.kind != _DIRECTORY) and node.parent is parent and node.name == name:
            return 0
        try:
            found = mount_id_at(parent.fd, name)
            if (fd := max(node.fd, node.used_fd)) >= 0 and found == mount_id_at(fd):
                return 0
            if fd >= 0 and node.kind == _DIRECTORY:  # a file may be open in home's mounts, which have other ids
                return found
            if node.parent is None:
                return 0
            above = self.get(node.parent.id).fd
            is_same = found == mount_id_at(above, node.name)
            return 0 if is_same or not node.is_like(os.lstat(node.name, dir_fd=above)) else found
        except OSError:  # one of the two names is gone
            return 0

    def status_at(self, directory: int, name: bytes, node: Inode) -> os.stat_result | None:
        """The attributes of `node` if this name still leads to it, otherwise None."""
        try:
            parent = self.get(directory)
            status = os.stat(name, dir_fd=parent.fd, follow_symlinks=False)
        except OSError:  # the kernel's own lookup will get the error
            return None
        is_covered = node.kind == _DIRECTORY and self.second_mount(node, parent, name)  # mounted on itself
        return status if node.is_like(status) and not is_covered else None

    def status(self, number: int) -> os.stat_result:
        """Attributes of the node, without opening it for that; raises OSError."""
        node = self._by_id.get(number)
        if node is not None and node.fd < 0 and node.parent is not None and node.parent.fd >= 0:
            with contextlib.suppress(FileNotFoundError, PermissionError):
                status = os.stat(node.name, dir_fd=node.parent.fd, follow_symlinks=False)
                if node.is_like(status):
                    return status
        return os.stat(self.get(number).fd)

    def open_file(self, number: int, flags: int) -> int | None:
        """Open a closed node's regular file directly by name. Returns None if the caller must go through `get`."""
        node = self._by_id.get(number)
        if node is None or node.fd >= 0 or node.parent is None or node.parent.fd < 0:
            return None
        try:
            fd = os.open(node.name, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=node.parent.fd)
        except OSError:
            return None  # the slow path will report the error
        if node.is_like(os.stat(fd)):
            return fd
        os.close(fd)
        return None

    def adopt_open(self, fd: int, parent: Inode, name: bytes) -> tuple[Inode, os.stat_result]:
        """Like `lookup`, for a file that is already open as `fd`. `name` is empty if the file has no name."""
        status = os.stat(fd)
        key = (status.st_dev, status.st_ino)
        if name and status.st_mode & 0o170000 == _REGULAR and not self._is_known(key, parent, name):
            return self._add_closed(key, _REGULAR, parent, name), status
        return self._adopt(os.open(str(fd), os.O_PATH | os.O_CLOEXEC), parent, name)

    def add_unknown(self, status: os.stat_result, parent: Inode, name: bytes) -> Inode | None:
        """Like `lookup`, for a regular file whose `status` is at hand. Returns None if the inode or name is known."""
        key = (status.st_dev, status.st_ino)
        return None if self._is_known(key, parent, name) else self._add_closed(key, _REGULAR, parent, name)

    def again(self, node: Inode) -> tuple[Inode, os.stat_result]:
        """Count one more lookup of a node that is known."""
        status = os.stat(node.fd)
        node.refs += 1
        return node, status

    def second(self, directory: Inode) -> Inode:
        """Create a second node for a directory, which the kernel treats as a separate inode. It is never forgotten."""
        return self.permanent(os.dup(directory.fd), _DIRECTORY)

    def permanent(self, fd: int, kind: int) -> Inode:
        """Create a node that owns `fd`, has no name at home, and is never closed or forgotten."""
        node = Inode(self._next, fd, (0, 0), kind, None, b"")
        node.refs = _FOR_EVER
        self._next += 1
        self._by_id[node.id] = node
        return node

    def inherit(self, fd: int) -> Inode:
        """Create a second node, without a name and with one reference, for the open file `fd`. Raises OSError."""
        status = os.stat(fd)
        key = status.st_dev, status.st_ino
        node = Inode(self._next, os.open(str(fd), os.O_PATH | os.O_CLOEXEC), key, _REGULAR, None, b"")
        node.is_inherited = True
        self._next += 1
        self._by_id[node.id] = self._open[node.id] = node
        return node

    def forget(self, number: int, count: int) -> None:
        """Subtract `count` from a node's lookup count. A node with no references left is closed and removed."""
        node = self._by_id.get(number)
        if node is not None and node is not self.root:
            self._unref(node, count)

    def name_changes(self, parent: Inode, name: bytes) -> None:
        """Must be called before `name` in `parent` is removed or replaced: a closed node there is opened first."""
        node = self._closed_names.get((parent.id, name))
        if node is not None:
            try:
                self._reopen(node)
            except OSError:
                return

    def renamed(self, parent: Inode, name: bytes) -> None:
        """Call this after the guest has renamed something to `name`, for which it has called `name_changes`."""
        with contextlib.suppress(OSError):  # it is gone again
            status = os.stat(name, dir_fd=parent.fd, follow_symlinks=False)
            node = self._by_key.get((status.st_dev, status.st_ino))
            if node is not None and node.id in self._open and not self.second_mount(node, parent, name):
                node.parent, node.name = parent, name

    def held_at(self, slots: Collection[tuple[int, bytes]] | None) -> list[Inode]:
        """The open nodes at these (parent, name) pairs, or with None all open nodes."""
        named = self._closed_names
        closed = named.values() if slots is None else filter(None, map(named.get, slots))
        return [node for node in closed if node.handles] + [
            node
            for node in self._open.values()
            if node.parent is not None and (slots is None or (node.parent.id, node.name) in slots)
        ]

    def unused(self, parent: Inode, name: bytes) -> Inode | None:
        """The node at this name if it is a closed regular file without handles, and so reachable only by the name."""
        node = self._closed_names.get((parent.id, name))
        return node if node is not None and node.kind == _REGULAR and not node.handles else None

    def removed(self, node: Inode) -> None:
        """Record that an unused node was unlinked, so that a file which reuses its inode number gets a new node."""
        parent = node.parent
        if parent is None:
            return
        self._closed_names.pop((parent.id, node.name), None)
        if self._by_key.get(node.key) is node:
            del self._by_key[node.key]
        node.parent = None
        self._unref(parent, 1)

    def close(self) -> None:
        """Close all descriptors. The table cannot be used afterwards."""
        for node in self._by_id.values():
            if node.fd >= 0:
                os.close(node.fd)
                node.fd = -1
        self.grants.close()
        self._by_id.clear()
        self._by_key.clear()
        self._open.clear()
        self._closed_names.clear()

    def trim(self, others: int) -> None:
        """Close nodes to get below the descriptor limit, given `others` further descriptors. Call between requests."""
        cap = min(self.max_fds, self._limit - FD_MARGIN - others)
        if len(self._open) > cap:
            self.make_room(len(self._open) - cap + cap // 8)

    def make_room(self, count: int) -> int:
        """Close up to `count` descriptors of nodes not used since the last call, and return how many were closed.

        Nodes used by the request being served are spared. Files go first, then directories, the newest first: a
        directory is needed to close what is in it.
        """
        if self._making_room:
            return 0
        self._making_room = True
        try:
            files = [node for node in self._open.values() if node.kind != _DIRECTORY]
            directories = [node for node in reversed(self._open.values()) if node.kind == _DIRECTORY]
            before = len(self._open)
            for node in chain(files, directories):
                if before - len(self._open) >= count:
                    break
                if node.used:
                    node.used = False
                elif node.fd >= 0:
                    self._shut(node)
            return before - len(self._open)
        finally:
            self._making_room = False

    def shut_outside(self, mount_id: int) -> list[Inode]:
        """Close the nodes of all other mounts as far as possible, and return them. Each comes before its directory."""
        depths = {}
        for node in self._open.values():
            with contextlib.suppress(OSError):  # its file system has failed, or its path is too long
                if mount_id_at(node.fd) != mount_id:
                    depths[node] = os.readlink(b"%d" % node.fd).count(b"/")
        nodes = sorted(depths, key=depths.__getitem__, reverse=True)
        for node in nodes:
            if node.fd >= 0:
                self._shut(node)
        return nodes

    def shut_inherited(self, but: Collection[Inode]) -> None:
        """Close for good the nodes of `inherit` that have no handles."""
        for node in [one for one in self._open.values() if one.is_inherited and not (one.handles or one in but)]:
            os.close(self._open.pop(node.id).fd)
            node.fd = -1

    def _is_known(self, key: Key, parent: Inode, name: bytes) -> bool:
        return self._node_for(key, parent, name) is not None or (parent.id, name) in self._closed_names

    def _node_for(self, key: Key, parent: Inode, name: bytes) -> Inode | None:
        """The node of the inode that was found under this name; None if the inode needs a new node.

        Nothing holds the inode of a closed file, so a new file may have got its number. The kernel may still have the
        old file's name cached, which must not lead to the new file.
        """
        node = self._by_key.get(key)
        if node is None or node.fd >= 0 or node.handles or node.kind == _DIRECTORY or node.parent is None:
            return node
        if (node.parent is parent and node.name == name) or self.status_at(node.parent.id, node.name, node):
            return node
        del self._by_key[key]
        return None

    def _add_closed(self, key: Key, kind: int, parent: Inode, name: bytes) -> Inode:
        node = self._add(-1, key, kind, parent, name)
        self._closed_names[parent.id, name] = node
        parent.refs += 1
        return node

    def _add(self, fd: int, key: Key, kind: int, parent: Inode | None, name: bytes) -> Inode:
        if len(self._by_id) >= self.max_nodes:
            raise OSError(errno.ENFILE, "too many nodes")
        node = Inode(self._next, fd, key, kind, parent, name)
        self._next += 1
        self._by_id[node.id] = node
        self._by_key[key] = node
        return node

    def _adopt(self, fd: int, parent: Inode, name: bytes) -> tuple[Inode, os.stat_result]:
        try:
            status = os.stat(fd)
            kind = status.st_mode & 0o170000
            key = (status.st_dev, status.st_ino)
            node = self._node_for(key, parent, name)
            if node is None or node.kind != kind:
                node = self._add(fd, key, kind, None if name in _DOTS else parent, name)
                self._open[node.id] = node
                return node, status
        except BaseException:
            os.close(fd)
            raise
        node.refs += 1
        if node.fd >= 0:
            os.close(fd)
        else:
            self._opened(node, fd)
        if node is not self.root and name not in _DOTS:
            node.parent = parent
            node.name = name
        return node, status

    def _move_closed(self, node: Inode, parent: Inode, name: bytes) -> None:
        """Update a closed node that has been found under another name."""
        before = node.parent
        parent.refs += 1
        if before is not None:
            self._closed_names.pop((before.id, node.name), None)
            self._unref(before, 1)
        node.parent = parent
        node.name = name
        self._closed_names[parent.id, name] = node

    def _open_path(self, name: bytes, dir_fd: int, kind: int) -> int:
        mounts = kind == _DIRECTORY and not self.has_stand_ins
        flags = _PATH_FLAGS | (os.O_DIRECTORY if mounts else 0)  # O_PATH alone triggers no automount
        try:
            return os.open(name, flags, dir_fd=dir_fd)
        except OSError as error:
            if error.errno != errno.EMFILE or not self.make_room(FD_MARGIN):
                raise
            return os.open(name, flags, dir_fd=dir_fd)

    def _shut(self, node: Inode) -> None:
        """Close the node's descriptor if its name still leads to it."""
        parent = node.parent
        if parent is None or self._by_id.get(parent.id) is not parent:
            return
        if (parent.id, node.name) in self._closed_names:
            return
        try:
            if parent.fd < 0:
                self._reopen(parent)
            status = os.stat(node.name, dir_fd=parent.fd, follow_symlinks=False)
        except OSError:
            return
        if not node.is_like(status):
            return
        os.close(node.fd)
        node.fd = -1
        del self._open[node.id]
        parent.refs += 1
        self._closed_names[parent.id, node.name] = node

    def _reopen(self, node: Inode) -> None:
        """Open a closed node again by its name; parents first, without recursion."""
        path = [node]
        while (parent := path[-1].parent) is not None and parent.fd < 0:
            path.append(parent)
            if len(path) > MAX_DEPTH:
                raise OSError(errno.ESTALE, "directories that contain each other")
        for item in reversed(path):
            above = item.parent
            if above is None:
                raise OSError(errno.ESTALE, "no way back to the inode")
            above.used = True
            self._opened(item, self._find_again(item, above))
            item.used = True

    def _find_again(self, node: Inode, above: Inode) -> int:
        """Open a node by name or, if that fails, through a handle that the guest has open."""
        with contextlib.suppress(FileNotFoundError if node.used_fd < 0 else OSError, NotADirectoryError):
            fd = self._open_path(node.name, above.fd, node.kind)
            if node.is_like(os.stat(fd)):
                return fd
            os.close(fd)
        if node.used_fd < 0:
            self.contested.append((above.id, node.name))
            raise OSError(errno.ESTALE, "the file has moved")
        return os.open(str(node.used_fd), os.O_PATH | os.O_CLOEXEC)

    def _opened(self, node: Inode, fd: int) -> None:
        parent = node.parent
        node.fd = fd
        self._open[node.id] = node
        if parent is not None:
            self._closed_names.pop((parent.id, node.name), None)
            self._unref(parent, 1)

    def _unref(self, node: Inode, count: int) -> None:
        while True:
            node.refs -= count
            if node.refs > 0 or node is self.root:
                return
            del self._by_id[node.id]
            self.on_forget(node.id)
            if self._by_key.get(node.key) is node:
                del self._by_key[node.key]
            if node.fd >= 0:
                del self._open[node.id]
                os.close(node.fd)
                node.fd = -1
                return
            parent = node.parent
            if parent is None:
                return
            self._closed_names.pop((parent.id, node.name), None)
            node, count = parent, 1
