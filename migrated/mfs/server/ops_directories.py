"""FUSE operations that read directories.

Offsets are those of home's file system, so a process that migrates in the middle of a listing can continue on any node.
"""

import ctypes
import os
import statistics
import struct
import time
from itertools import islice
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.fuse_constants import FSYNC_FDATASYNC, Opcode, OpenReply
from migrated.mfs.protocol.fuse_structs import FSYNC_IN, OPEN_OUT, READ_IN, RELEASE_IN, Header, ReadIn, WireError
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, dirent, dirent_bytes, dirent_plus
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S, AttrLeases, is_settled
from migrated.mfs.server.caching.dir_lease_grant import open_unnoticed
from migrated.mfs.server.caching.lookup_prefetch import prefetch_end
from migrated.mfs.server.caching.readdir_prefetch import GUESSES_MAX, DirectoryListing, PrefetchedListing
from migrated.mfs.server.readdirplus import look_up_all
from migrated.mfs.server.session import DIRECTORY, REGULAR, Entry, FuseOperation, OpenDirectory, ServerSession
from migrated.probe.file_users import is_installed

_GETDENTS_BYTES: Final = 32 << 10
_MAX_READ_BYTES: Final = 1 << 20
_HEAD: Final = struct.Struct("=QQHB")
_DT_DIR: Final = 4
_SAMPLE: Final = 9


def opendir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    node = session.nodes.get(header.nodeid)
    try:
        fd = session.open_retrying(str(node.fd), os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:
        if session.impersonator is not None:
            raise
        # The host's kernel has checked the user's permissions, so this is CRIU opening a process's working directory.
        # The descriptor that it gets cannot be read.
        fd = os.dup(node.fd)
        caching = 0
    else:
        caching = _caching(session, node)
    try:
        handle = session.new_handle()
    except OSError:
        os.close(fd)
        raise
    session.directories[handle] = OpenDirectory(fd, node)
    return OPEN_OUT.pack(handle, caching, 0)


def _caching(session: ServerSession, node: Inode) -> int:
    """Return the flags of an OPENDIR reply that say whether the kernel may cache the listing and keep an older one.

    A cached listing must not outlive its entries' attributes, or the kernel would request those one by one.
    """
    if not session.options.cache_s or session.lacks_watch(node):
        return 0
    now, status = time.monotonic(), os.stat(node.fd)
    if node.listed[0] == status.st_ctime_ns and now < node.listed[1]:
        return OpenReply.KEEP_CACHE | OpenReply.CACHE_DIR
    is_lasting = session.attr_leases.are_enabled and is_settled(status)
    if session.options.is_standing and not is_lasting:
        node.listed = 0, 0.0
        return 0
    node.listed = status.st_ctime_ns, now + (ATTR_LEASE_S if is_lasting else session.options.cache_s)
    return OpenReply.CACHE_DIR


def releasedir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    directory = session.directories.pop(RELEASE_IN.unpack(body).fh, None)
    if directory is not None:
        os.close(directory.fd)
    return b""


def fsyncdir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = FSYNC_IN.unpack(body)
    fd = session.directory(args.fh).fd
    if args.fsync_flags & FSYNC_FDATASYNC:
        os.fdatasync(fd)
    else:
        os.fsync(fd)
    return b""


def readdir(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args, directory = _parse_read(session, body)
    return b"".join(dirent(*entry) for entry in _read(session, args, directory, 0)[0])


def readdirplus(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args, directory = _parse_read(session, body)
    parent, walk = session.nodes.get(directory.node.id), session.walk
    # Every lease of a standing connection is checked before each job, and few of a listing's would be used.
    may_promise = session.may_lease(parent) and not session.options.is_standing
    if session.watch is not None:
        session.watch.enter(parent)
    if session.options.is_standing and is_installed(f"{os.readlink(str(parent.fd))}/", os.stat(parent.fd)):
        # An interpreter lists its library at each start.  Attributes would make that listing expire within a second.
        return b"".join(dirent_plus(None, *entry) for entry in _read(session, args, directory, ENTRY_BYTES)[0])
    if args.offset == 0 and (made := walk.enters(parent, args.size, time.monotonic(), may_promise=may_promise)):
        listing, is_end = made.listing, made.is_end
        _seek(directory, made.position)
        directory.entries = _next_entries(session, directory)  # this sets the access time
        if is_end:
            prefetch_end(session, parent.id, args.fh, made.position)
    else:
        entries, is_end = _read(session, args, directory, ENTRY_BYTES)
        listing = look_up_all(session, parent, entries, may_promise=may_promise)
        _expect_xattr_requests(session, listing)
    if listing.nodes:
        if session.watch is not None:
            session.watch.listed(listing.ids)
        # The median is enough: it does no harm if a few entries expire before the listing.
        believed_s = statistics.median_low(map(session.cache_s, listing.nodes[:_SAMPLE]))
        parent.listed = parent.listed[0], min(parent.listed[1], time.monotonic() + believed_s)
    if len(directory.inner) < GUESSES_MAX:
        directory.inner += [node for node in listing.nodes if node.kind == DIRECTORY]
    if is_end and not session.options.is_standing:
        walk.leaves(parent, directory.inner)
        directory.inner = []
    return listing.body


def prefetch_listing(session: ServerSession) -> None:
    """Prefetch the listing that a tree walk will ask for next (see readdir_prefetch). Blocks to read the directory."""
    walk, node_id = session.walk, session.walk.next
    walk.next = None
    leases = session.attr_leases
    if node_id is None or not isinstance(leases, AttrLeases):
        return
    try:
        parent = session.nodes.get(node_id)
        rosters = session.dir_leases
        is_quiet = (lambda: False) if rosters is None else rosters.watch_for_changes(parent, time.monotonic())
        may_promise, status = session.may_lease(parent), os.stat(parent.fd)
        directory = OpenDirectory(open_unnoticed(parent), parent)
        try:
            entries, is_end = _fitting(session, directory, walk.read_bytes, ENTRY_BYTES)
        finally:
            os.close(directory.fd)
    except OSError:  # the real request will report the error
        return
    # An existing attribute lease must match what the kernel last saw, and it may never see this listing.
    if not leases.has_any([(node_id, entry[3]) for entry in entries]):
        now = time.monotonic()
        listing = look_up_all(session, parent, entries, may_promise=may_promise)
        _expect_xattr_requests(session, listing)
        walk.keep(PrefetchedListing(parent, status, may_promise, listing, directory.position, is_end, is_quiet), now)


def _expect_xattr_requests(session: ServerSession, listing: DirectoryListing) -> None:
    queue = session.listed
    if listing.nodes and session.xattr_report_budget:
        session.xattr_report_budget -= 1
        queue = session.xattr_queue
    queue.extend(listing.ids.values())


def _parse_read(session: ServerSession, body: memoryview) -> tuple[ReadIn, OpenDirectory]:
    """Parse a READDIR request and seek its directory to the requested offset. Raises OSError."""
    args = READ_IN.unpack(body)
    if args.size > _MAX_READ_BYTES:
        raise WireError("a directory read larger than agreed")
    directory = session.directory(args.fh)
    if args.offset != directory.position or args.offset == 0:
        _seek(directory, args.offset)
    return args, directory


def _read(session: ServerSession, args: ReadIn, directory: OpenDirectory, extra_bytes: int) -> tuple[list[Entry], bool]:
    entries, is_end = _fitting(session, directory, args.size, extra_bytes)
    if entries and is_end:
        prefetch_end(session, directory.node.id, args.fh, directory.position)
    return entries, is_end


def _seek(directory: OpenDirectory, position: int) -> None:
    os.lseek(directory.fd, position - ((position & 1 << 63) << 1), os.SEEK_SET)
    directory.entries = []
    directory.inner = []
    directory.index = 0
    directory.position = position


def _fitting(
    session: ServerSession, directory: OpenDirectory, room_bytes: int, extra_bytes: int
) -> tuple[list[Entry], bool]:
    """Take the next directory entries that fit into `room_bytes`. Returns them, and whether they are the last.

    Each entry counts as its own size plus `extra_bytes`.
    """
    entries: list[Entry] = []
    while True:
        if directory.index >= len(directory.entries):
            directory.entries = _next_entries(session, directory)
            directory.index = 0
            if not directory.entries:
                return entries, True
        end = start = directory.index
        for entry in islice(directory.entries, start, None):
            room_bytes -= dirent_bytes(entry[3]) + extra_bytes
            if room_bytes < 0:
                break
            end += 1
        entries += directory.entries[start:end]
        directory.index = end
        if entries:
            directory.position = entries[-1][1]
        if room_bytes < 0:
            return entries, False


def _next_entries(session: ServerSession, directory: OpenDirectory) -> list[Entry]:
    buffer = ctypes.create_string_buffer(_GETDENTS_BYTES)
    filled = fs_syscalls.getdents(directory.fd, buffer)
    data = ctypes.string_at(buffer, filled)
    device = directory.node.key[0]
    changed = not session.tags_devices and (session.options.node or device != session.nodes.root_dev)
    entries = []
    at = 0
    while at < filled:
        ino, position, length, kind = _HEAD.unpack_from(data, at)
        name = data[at + _HEAD.size : data.index(b"\0", at + _HEAD.size)]
        if changed:
            ino = session.shown_ino(device, ino, DIRECTORY if kind == _DT_DIR else REGULAR)
        entries.append((ino, position, kind, name))
        at += length
    return entries


OPERATIONS: Final[dict[int, FuseOperation]] = {
    Opcode.OPENDIR: opendir,
    Opcode.RELEASEDIR: releasedir,
    Opcode.FSYNCDIR: fsyncdir,
    Opcode.READDIR: readdir,
    Opcode.READDIRPLUS: readdirplus,
}
