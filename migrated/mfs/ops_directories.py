"""Reading directories.

Positions are the home file system's own, so that a process migrated in the middle of a directory goes on where it
was, on either node.
"""

from __future__ import annotations

import ctypes
import os
import statistics
import struct
import time
from typing import Final

from migrated.mfs import syscalls
from migrated.mfs.foretelling import tell_end
from migrated.mfs.fuse_constants import FSYNC_FDATASYNC, Opcode, OpenReply
from migrated.mfs.fuse_structs import FSYNC_IN, OPEN_OUT, READ_IN, RELEASE_IN, Header, WireError
from migrated.mfs.fuse_wire import ENTRY_BYTES, dirent, dirent_bytes, dirent_plus
from migrated.mfs.node import Node
from migrated.mfs.promises import PROMISED_S, is_settled
from migrated.mfs.session import DIRECTORY, REGULAR, OpenDirectory, Operation, Session

_GETDENTS_BYTES: Final = 32 << 10
_MAX_READ_BYTES: Final = 1 << 20
_HEAD: Final = struct.Struct("=QqHB")
_DT_DIR: Final = 4
_SAMPLE: Final = 9
_DOTS: Final = (b".", b"..")


def opendir(session: Session, header: Header, body: memoryview) -> bytes:
    node = session.nodes.get(header.nodeid)
    try:
        fd = session.open_retrying(str(node.fd), os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:
        # The guest's kernel has checked its user's rights: this is CRIU, for a process that stands in the directory.
        # What it gets cannot be read.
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


def _caching(session: Session, node: Node) -> int:
    """The kernel keeps a listing no longer than the attributes that came with it, or it would ask for each of those."""
    if not session.options.keep_cache:
        return 0
    now, status = time.monotonic(), os.stat(node.fd)
    if node.listed[0] == status.st_ctime_ns and now < node.listed[1]:
        return OpenReply.KEEP_CACHE | OpenReply.CACHE_DIR
    is_lasting = session.promises.are_of_use and is_settled(status)
    node.listed = status.st_ctime_ns, now + (PROMISED_S if is_lasting else session.options.attr_timeout_s)
    return OpenReply.CACHE_DIR


def releasedir(session: Session, header: Header, body: memoryview) -> bytes:
    directory = session.directories.pop(RELEASE_IN.unpack(body).fh, None)
    if directory is not None:
        os.close(directory.fd)
    return b""


def fsyncdir(session: Session, header: Header, body: memoryview) -> bytes:
    wish = FSYNC_IN.unpack(body)
    fd = session.directory(wish.fh).fd
    if wish.fsync_flags & FSYNC_FDATASYNC:
        os.fdatasync(fd)
    else:
        os.fsync(fd)
    return b""


def readdir(session: Session, header: Header, body: memoryview) -> bytes:
    return _read(session, body, plus=False)


def readdirplus(session: Session, header: Header, body: memoryview) -> bytes:
    return _read(session, body, plus=True)


def read_names(session: Session, header: Header, body: memoryview) -> bytes:
    """What READDIRPLUS wants, without telling the kernel of any inode."""
    return _read(session, body, plus=True, names_only=True)


def _read(session: Session, body: memoryview, *, plus: bool, names_only: bool = False) -> bytes:
    wish = READ_IN.unpack(body)
    if wish.size > _MAX_READ_BYTES:
        raise WireError("a directory read larger than agreed")
    directory = session.directory(wish.fh)
    if wish.offset != directory.position or wish.offset == 0:
        os.lseek(directory.fd, wish.offset - ((wish.offset & 1 << 63) << 1), os.SEEK_SET)
        directory.entries = []
        directory.index = 0
        directory.position = wish.offset
    parts: list[bytes] = []
    room = wish.size
    extra = ENTRY_BYTES if plus else 0
    nodes = session.nodes
    parent = nodes.get(directory.node.id) if plus else directory.node
    may_promise = plus and session.may_promise(parent)
    listed: list[Node] = []
    while True:
        if directory.index >= len(directory.entries):
            directory.entries = _next_entries(session, directory)
            directory.index = 0
            if not directory.entries:
                if parts:
                    tell_end(session, directory.node.id, wish.fh, directory.position)
                break
        ino, position, kind, name = directory.entries[directory.index]
        size = dirent_bytes(name) + extra
        if size > room:
            break
        room -= size
        if plus:
            entry = None
            if name not in _DOTS and not nodes.crowded and not names_only:
                try:
                    node, status = nodes.lookup(parent, name)
                    entry = session.entry(node, status, (parent.id, name) if may_promise else None, is_listed=True)
                    listed.append(node)
                except OSError:
                    entry = None
            parts.append(dirent_plus(entry, ino, position, kind, name))
        else:
            parts.append(dirent(ino, position, kind, name))
        directory.index += 1
        directory.position = position
    if listed:
        _has_listed(session, parent, listed)
    return b"".join(parts)


def _has_listed(session: Session, directory: Node, nodes: list[Node]) -> None:
    believed_s = statistics.median_low(map(session.believed_s, nodes[:_SAMPLE]))  # to ask for a few does no harm
    directory.listed = directory.listed[0], min(directory.listed[1], time.monotonic() + believed_s)
    if session.listings_to_tell:
        session.listings_to_tell -= 1
        session.expect_questions(directory)


def _next_entries(session: Session, directory: OpenDirectory) -> list[tuple[int, int, int, bytes]]:
    buffer = ctypes.create_string_buffer(_GETDENTS_BYTES)
    filled = syscalls.getdents(directory.fd, buffer)
    data = buffer.raw[:filled]
    device = directory.node.key[0]
    changed = session.options.node or device != session.nodes.root_dev
    entries = []
    at = 0
    while at < filled:
        ino, position, length, kind = _HEAD.unpack_from(data, at)
        name = data[at + _HEAD.size : data.index(b"\0", at + _HEAD.size)]
        if changed:
            ino = session.shown_ino(device, ino, DIRECTORY if kind == _DT_DIR else REGULAR)
        entries.append((ino, position & 0xFFFFFFFFFFFFFFFF, kind, name))
        at += length
    return entries


OPERATIONS: Final[dict[int, Operation]] = {
    Opcode.OPENDIR: opendir,
    Opcode.RELEASEDIR: releasedir,
    Opcode.FSYNCDIR: fsyncdir,
    Opcode.READDIR: readdir,
    Opcode.READDIRPLUS: readdirplus,
}
