"""Operations on names: lookup, forget, create, link, rename, remove."""

import errno
import os
import stat
import time
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.fuse_root import INNER_ROOT, KERNEL_DIRECTORY
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import FORGET_IN, LINK_IN, MKDIR_IN, MKNOD_IN, RENAME2_IN, RENAME_IN, Header
from migrated.mfs.protocol.fuse_wire import decode_dev, forgets, name_at, pack_entry
from migrated.mfs.protocol.inherited_paths import INHERITED_DIRECTORY
from migrated.mfs.protocol.stand_ins import StandIn
from migrated.mfs.server.caching.lookup_prefetch import prefetch_target
from migrated.mfs.server.directory_notices import DIRECTORY
from migrated.mfs.server.session import FuseOperation, ServerSession, checked_name

_RENAME_EXCHANGE: Final = 2


def lookup(session: ServerSession, header: Header, body: memoryview) -> bytes:
    name, _ = checked_name(body, 0)
    nodes = session.nodes
    parent = nodes.get(header.nodeid)
    directory_notices = session.directory_notices
    if directory_notices is not None and parent is directory_notices.directory:
        raise OSError(errno.ENOENT, "the special directory is empty")
    if directory_notices is not None and name == DIRECTORY and parent is nodes.root:
        return session.entry(*nodes.again(directory_notices.directory))
    if session.kernel_directory is not None and parent is nodes.root and name == KERNEL_DIRECTORY.encode():
        return session.entry(*nodes.again(session.kernel_directory))
    if parent is session.kernel_directory:
        if not name.isdigit() or int(name) >= len(session.kernel_files):
            raise OSError(errno.ENOENT, "the guest came with no such kernel file")
        return session.entry(*nodes.again(session.kernel_files[int(name)]))
    if (inherited := session.inherited) is not None:
        if parent is inherited.directory:
            return session.entry(*inherited.lookup(name))
        if parent is nodes.root and name == INHERITED_DIRECTORY.encode():
            return session.entry(*nodes.again(inherited.directory))
    if header.nodeid == ROOT_ID and name == INNER_ROOT.encode():
        name = b"."
    if name == b"." or (name == b".." and parent is nodes.root):
        return session.entry(*nodes.again(parent))
    is_contested = (parent.id, name) in nodes.contested  # after ESTALE the kernel retries only once
    try:
        node, status = nodes.hold(parent, name) if is_contested else nodes.lookup(parent, name)
    except StandIn as stand_in:  # not cached, so that any use of it makes a request
        return pack_entry(stand_in.node_id, *(0,) * 5, *session.attributes(stand_in.status))
    except FileNotFoundError:
        for file in session.common.values() if name.endswith(DELETED.encode()) else ():
            if file.is_called(name):
                return session.entry(*nodes.adopt_open(file.fd, parent, b""))
        missing = session.cached_as_missing(parent, name)
        if session.dir_leases is not None and missing:
            session.dir_leases.cached_as_missing(parent, name, time.monotonic())
        elif session.dir_leases is not None:
            session.dir_leases.missed(parent, (header.uid, header.gid), name, time.monotonic())
        if missing:
            return missing
        raise
    slot = (parent.id, name) if name != b".." and session.may_lease(parent) else None
    entry = session.entry(node, status, slot, is_passing=is_contested)
    if node.kind == stat.S_IFLNK and node.refs == 1:  # only at the first lookup: the kernel caches the target
        prefetch_target(session, node)
    elif node.kind == stat.S_IFREG and node.refs == 1 and session.dir_leases is not None:
        session.dir_leases.found(parent, (header.uid, header.gid), time.monotonic())
    return entry


def forget(session: ServerSession, header: Header, body: memoryview) -> bytes:
    session.nodes.forget(header.nodeid, FORGET_IN.unpack(body).value)
    return b""


def batch_forget(session: ServerSession, header: Header, body: memoryview) -> bytes:
    for one in forgets(body):
        session.nodes.forget(one.nodeid, one.nlookup)
    return b""


def readlink(session: ServerSession, header: Header, body: memoryview) -> bytes:
    return session.read_link(header.nodeid)


def symlink(session: ServerSession, header: Header, body: memoryview) -> bytes:
    name, end = checked_name(body, 0)
    target, _ = name_at(body, end)
    parent = session.nodes.get(header.nodeid)
    session.create_as(header, 0)
    os.symlink(target, name, dir_fd=parent.fd)
    return session.entry(*session.nodes.lookup(parent, name))


def mknod(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = MKNOD_IN.unpack(body)
    name, _ = checked_name(body, MKNOD_IN.size)
    parent = session.nodes.get(header.nodeid)
    session.create_as(header, args.umask)
    os.mknod(name, args.mode, os.makedev(*decode_dev(args.rdev)), dir_fd=parent.fd)
    return session.entry(*session.nodes.lookup(parent, name))


def mkdir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = MKDIR_IN.unpack(body)
    name, _ = checked_name(body, MKDIR_IN.size)
    parent = session.nodes.get(header.nodeid)
    session.create_as(header, args.umask)
    os.mkdir(name, args.mode & 0o7777, dir_fd=parent.fd)
    return session.entry(*session.nodes.lookup(parent, name))


def unlink(session: ServerSession, header: Header, body: memoryview) -> bytes:
    name, _ = checked_name(body, 0)
    parent = session.nodes.get(header.nodeid)
    unused = session.nodes.unused(parent, name)
    if unused is None:
        session.nodes.name_changes(parent, name)
    os.unlink(name, dir_fd=parent.fd)
    if unused is not None:
        session.nodes.removed(unused)
    return b""


def rmdir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    name, _ = checked_name(body, 0)
    parent = session.nodes.get(header.nodeid)
    session.nodes.name_changes(parent, name)
    os.rmdir(name, dir_fd=parent.fd)
    return b""


def rename(session: ServerSession, header: Header, body: memoryview) -> bytes:
    return _rename(session, header.nodeid, RENAME_IN.unpack(body).value, 0, body[RENAME_IN.size :])


def rename2(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = RENAME2_IN.unpack(body)
    return _rename(session, header.nodeid, args.newdir, args.flags, body[RENAME2_IN.size :])


def _rename(session: ServerSession, source: int, target: int, flags: int, names: memoryview) -> bytes:
    old, end = checked_name(names, 0)
    new, _ = checked_name(names, end)
    nodes = session.nodes
    old_dir, new_dir = nodes.get(source), nodes.get(target)
    nodes.name_changes(old_dir, old)
    nodes.name_changes(new_dir, new)
    old_fd, new_fd = nodes.get(source).fd, nodes.get(target).fd
    if flags:
        fs_syscalls.renameat2(old_fd, old, new_fd, new, flags)
    else:
        os.rename(old, new, src_dir_fd=old_fd, dst_dir_fd=new_fd)
    nodes.renamed(new_dir, new)
    if flags:  # the names may have been exchanged
        nodes.renamed(old_dir, old)
    if session.watch is not None:
        session.watch.renamed((old_dir.id, old), (new_dir.id, new), is_exchange=bool(flags & _RENAME_EXCHANGE))
    session.attr_leases.renamed((old_dir.id, old), (new_dir.id, new), time.monotonic())
    return b""


def link(session: ServerSession, header: Header, body: memoryview) -> bytes:
    old = LINK_IN.unpack(body).value
    name, _ = checked_name(body, LINK_IN.size)
    nodes = session.nodes
    parent = nodes.get(header.nodeid)
    source = nodes.get(old)
    if parent.fd < 0:
        raise OSError(errno.ESTALE, "the directory is gone")
    session.home_mounts.link(source.fd, parent.fd, name)
    return session.entry(*nodes.lookup(parent, name))


OPERATIONS: Final[dict[int, FuseOperation]] = {
    Opcode.LOOKUP: lookup,
    Opcode.FORGET: forget,
    Opcode.BATCH_FORGET: batch_forget,
    Opcode.READLINK: readlink,
    Opcode.SYMLINK: symlink,
    Opcode.MKNOD: mknod,
    Opcode.MKDIR: mkdir,
    Opcode.UNLINK: unlink,
    Opcode.RMDIR: rmdir,
    Opcode.RENAME: rename,
    Opcode.RENAME2: rename2,
    Opcode.LINK: link,
}
