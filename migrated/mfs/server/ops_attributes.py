"""FUSE operations on metadata: attributes, extended attributes and file system statistics."""

import errno
import fcntl
import os
import stat
import struct
from functools import partial
from typing import Final

from migrated.core.devices import split_atime
from migrated.linux import fs_syscalls
from migrated.linux.syscalls import raw_statx
from migrated.mfs.protocol.empty_xattrs import ACL_PREFIX, SELINUX, lacks
from migrated.mfs.protocol.fuse_constants import GETATTR_FH, Opcode, SetattrValid
from migrated.mfs.protocol.fuse_structs import (
    GETATTR_IN,
    GETXATTR_IN,
    GETXATTR_OUT,
    SETATTR_IN,
    SETXATTR_IN,
    STATFS_OUT,
    Header,
    SetattrIn,
    WireError,
)
from migrated.mfs.protocol.fuse_wire import STATX_BTIME, name_at, statx_out
from migrated.mfs.protocol.growing_files import with_growth
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.invalidation_order import stale_pages
from migrated.mfs.protocol.no_opens import NEEDS_HOME
from migrated.mfs.server.caching.lookup_prefetch import PREFETCH_BUDGET
from migrated.mfs.server.caching.refresh import is_just_cut, note_resize, refresh
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import FuseOperation, ServerSession

_TIMES: Final = SetattrValid.ATIME | SetattrValid.MTIME | SetattrValid.ATIME_NOW | SetattrValid.MTIME_NOW
_OWNER: Final = SetattrValid.UID | SetattrValid.GID
_KEEP: Final = (0, fs_syscalls.UTIME_OMIT)
_NOW: Final = (0, fs_syscalls.UTIME_NOW)
_SIGN: Final = 1 << 63
_V: Final = SetattrValid
_STATX_BYTES: Final = 256
_VALIDITY_BYTES: Final = 12
_BIRTH: Final = struct.Struct("=I76xqI")
"""The mask and the time of birth in struct statx."""


def getattr_(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = GETATTR_IN.unpack(body)
    file = session.files.get(args.fh) if args.flags & GETATTR_FH else None
    node = session.nodes.known(header.nodeid)
    if file is not None:
        _check_pages(session, file.node, header.pid)
    was_uncached = session.watch is not None and session.watch.is_uncached(header.nodeid)
    if session.watch is not None:
        session.watch.before_attributes(header.nodeid)
        if node is not None and node.kind == stat.S_IFREG and not node.handles:  # fstat(2) would not be retried
            session.watch.check_name(node)
    had_none = session.watch is not None and header.nodeid in session.watch.awaiting
    answer = session.attr_out(session.nodes.status(header.nodeid) if file is None else os.stat(file.fd), node)
    if node is not None and _follows_drop(node, file) and (reader := _cached_reader(session, node, file)):
        answer = with_growth(answer, node.growths, partial(os.pread, reader.fd, 1))
        if node.has_old_pages and session.watch is not None and not session.has_no_opens:
            session.ahead += refresh(node, stale_pages, will_ask=True)
    if node is not None:
        session.track(node, with_lacking=not had_none)
        if node.kind == stat.S_IFDIR:
            session.directory_prefetch_budget = PREFETCH_BUDGET
        if node.unsure_replies and session.watch is not None and not session.has_no_opens:  # see caching/refresh
            node.is_followed |= file is not None
            if was_uncached:  # otherwise another thread's reply, which may be cached, could prevail
                session.watch.dropped(node.id)
            if had_none:
                session.watch.awaiting.add(node.id)
            return bytes(_VALIDITY_BYTES) + answer[_VALIDITY_BYTES:]
    return answer


def _follows_drop(node: Inode, asking: ServedFile | None) -> bool:
    """The kernel then ignores the reply itself, which must not be needed for a smaller size or for new rights."""
    return node.is_changed_by_others and not is_just_cut(node) and not (node.unsure_rights and asking is None)


def _check_pages(session: ServerSession, node: Inode, caller: int) -> None:
    """Raises NEEDS_HOME if another thread may still be dropping old pages, and this reply must not follow a drop."""
    can_recall = caller and session.can_recall and not (session.is_arriving or session.has_no_opens)
    is_dropping = node.has_old_pages and node.dropping_thread != caller
    if can_recall and is_dropping and node.is_changed_by_others and is_just_cut(node):
        raise OSError(NEEDS_HOME, "the file has been cut")


def _cached_reader(session: ServerSession, node: Inode, asking: ServedFile | None) -> ServedFile | None:
    """`asking`, or without that any open file of the node, if the host reads it through its cache."""
    files = [asking] if asking else (one for one in session.files.values() if one.node is node)
    cached = (one for one in files if not one.is_direct)
    return next((one for one in cached if fcntl.fcntl(one.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_WRONLY), None)


def statx(session: ServerSession, header: Header, body: memoryview) -> bytes:
    """GETATTR with the time of birth.  Linux 6.6 and later send it for a statx(2) that asks for that time."""
    args = GETATTR_IN.unpack(body)  # both requests begin with these fields
    file = session.files.get(args.fh) if args.flags & GETATTR_FH else None
    found = raw_statx((file or session.nodes.get(header.nodeid)).fd, 0, STATX_BTIME, _STATX_BYTES)
    mask, seconds, nanoseconds = _BIRTH.unpack_from(found)
    return statx_out(getattr_(session, header, body), (seconds, nanoseconds) if mask & STATX_BTIME else None)


def setattr_(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = SETATTR_IN.unpack(body)
    valid = args.valid
    node = session.nodes.get(header.nodeid)
    path = str(node.fd)
    if valid & _V.MODE:
        os.chmod(path, args.mode & 0o7777)
    if valid & _OWNER:
        os.chown(path, args.uid if valid & _V.UID else -1, args.gid if valid & _V.GID else -1)
    if valid & _V.SIZE:
        if valid & _V.FH and args.fh in session.files:
            os.ftruncate(session.files[args.fh].fd, args.size)
        else:
            os.truncate(path, args.size)
        note_resize(node, args.size)
        if valid & _V.KILL_SUIDGID:
            kill_suidgid(session, path)
    if valid & _TIMES:
        atime, mtime = _times(args)
        plain_s, device = split_atime(atime[0])
        if session.tags_devices and device == node.key[0]:  # CRIU restores the time that it saw on another host
            atime = plain_s, atime[1]
        fs_syscalls.utimens(path, atime, mtime)
    return session.passing_attr_out(node)


def _times(args: SetattrIn) -> tuple[tuple[int, int], tuple[int, int]]:
    valid = args.valid
    atime = mtime = _KEEP
    if valid & _V.ATIME_NOW:
        atime = _NOW
    elif valid & _V.ATIME:
        atime = (args.atime - 2 * (args.atime & _SIGN), args.atimensec)
    if valid & _V.MTIME_NOW:
        mtime = _NOW
    elif valid & _V.MTIME:
        mtime = (args.mtime - 2 * (args.mtime & _SIGN), args.mtimensec)
    return atime, mtime


def kill_suidgid(session: ServerSession, path: str | int) -> None:
    """Clear set-uid and set-gid as an unprivileged write would. For an unprivileged server the kernel has done so."""
    if not session.privileged:
        return
    mode = os.stat(path).st_mode
    kept = mode & ~stat.S_ISUID
    if mode & stat.S_IXGRP:
        kept &= ~stat.S_ISGID
    if kept != mode:
        os.chmod(path, kept & 0o7777)


def statfs(session: ServerSession, header: Header, body: memoryview) -> bytes:
    v = os.statvfs(session.nodes.get(header.nodeid).fd)
    return STATFS_OUT.pack(v.f_blocks, v.f_bfree, v.f_bavail, v.f_files, v.f_ffree, v.f_bsize, v.f_namemax, v.f_frsize)


def _report_missing_xattrs(session: ServerSession, node_id: int) -> None:
    """Report which xattrs this file and the files listed with it lack, so that the proxy can answer next time."""
    if session.watch is not None:  # the kernel may cache an ACL from now on
        session.watch.awaiting.discard(node_id)
    if node_id in session.listed and (node := session.nodes.known(node_id)) is not None:
        session.listed.remove(node_id)
        session.expect_xattr_requests(node.parent)
        session.xattr_report_budget = PREFETCH_BUDGET
    session.xattr_queue.appendleft(node_id)
    session.report_missing_xattrs()


def getxattr(session: ServerSession, header: Header, body: memoryview) -> bytes:
    size = GETXATTR_IN.unpack(body).value
    name, _ = name_at(body, GETXATTR_IN.size)
    _report_missing_xattrs(session, header.nodeid)
    try:
        return _sized(os.getxattr(session.nodes.path(header.nodeid), name), size)
    except OSError as error:
        # The kernel would treat EOPNOTSUPP as a failed permission check, not as a file without an ACL.
        if error.errno == errno.EOPNOTSUPP and name.startswith(ACL_PREFIX):
            raise OSError(errno.ENODATA, "this file system has no access lists") from error
        if error.errno == errno.ENODATA and name == SELINUX and not session.has_labels:
            raise OSError(errno.EOPNOTSUPP, "home keeps no labels") from error
        raise


def listxattr(session: ServerSession, header: Header, body: memoryview) -> bytes:
    size = GETXATTR_IN.unpack(body).value
    _report_missing_xattrs(session, header.nodeid)
    names = os.listxattr(session.nodes.path(header.nodeid))
    return _sized(b"".join(os.fsencode(name) + b"\0" for name in names), size)


def _sized(value: bytes, size: int) -> bytes:
    if size == 0:
        return GETXATTR_OUT.pack(len(value))
    if len(value) > size:
        raise OSError(errno.ERANGE, "the buffer is too small")
    return value


def setxattr(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = SETXATTR_IN.unpack(body)
    name, end = name_at(body, SETXATTR_IN.size)
    value = bytes(body[end : end + args.size])
    if len(value) != args.size:
        raise WireError("an attribute shorter than announced")
    os.setxattr(session.nodes.path(header.nodeid), name, value, args.flags)
    session.ahead += lacks(header.nodeid, 0, 0.0)
    return b""


def removexattr(session: ServerSession, header: Header, body: memoryview) -> bytes:
    name, _ = name_at(body)
    os.removexattr(session.nodes.path(header.nodeid), name)
    return b""


OPERATIONS: Final[dict[int, FuseOperation]] = {
    Opcode.GETATTR: getattr_,
    Opcode.STATX: statx,
    Opcode.SETATTR: setattr_,
    Opcode.STATFS: statfs,
    Opcode.GETXATTR: getxattr,
    Opcode.LISTXATTR: listxattr,
    Opcode.SETXATTR: setxattr,
    Opcode.REMOVEXATTR: removexattr,
}
