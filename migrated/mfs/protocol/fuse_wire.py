"""Framing of the kernel's FUSE messages: whole requests, replies, names and directory entries.

Pure: it knows nothing of file systems, sockets or /dev/fuse. Messages are self-delimiting (the first four
bytes are the length), so the same bytes travel over any stream. A malformed message raises WireError.
"""

import struct
import sys
from collections.abc import Iterator, Sequence
from os import O_TRUNC
from typing import Final

from migrated.mfs.protocol.fuse_constants import Notify, Opcode
from migrated.mfs.protocol.fuse_structs import (
    ATTR,
    ATTR_HEAD,
    BATCH_FORGET_IN,
    CREATE_IN,
    DIRENT_HEAD,
    ENTRY_HEAD,
    FORGET_ONE,
    HEADER,
    LINK_IN,
    MKDIR_IN,
    MKNOD_IN,
    RENAME2_IN,
    RENAME_IN,
    REPLY_HEADER,
    Buffer,
    ForgetOne,
    WireError,
)

_ATTR: Final = "QQQqqqIIIIIIIIII"
HEADER_BYTES: Final = HEADER.size
REPLY_HEADER_BYTES: Final = REPLY_HEADER.size
MAX_REQUEST_BYTES: Final = (1 << 20) + (64 << 10)
"""Largest message in either direction: the kernel's largest write plus its headers."""
NO_ANSWER: Final = 0
"""Replaces the id of a request that the proxy has already answered. Real ids are never 0."""
FORGETS_MAX: Final = 2048
"""A BATCH_FORGET for this many nodes is under 64 KiB."""
ENTRY_BYTES: Final = ENTRY_HEAD.size + ATTR.size
pack_entry: Final = struct.Struct("=QQQQII" + _ATTR).pack
"""EntryHead and Attr in one call: the 6 + 16 fields in order."""
pack_entry_and_dirent: Final = struct.Struct("=QQQQII" + _ATTR + "QQII").pack
"""EntryHead, Attr and the 4 fields of a directory entry in one call. The padded name must follow."""
pack_attr_out: Final = struct.Struct("=QI4x" + _ATTR).pack
"""AttrHead and Attr in one call: the 2 + 16 fields in order."""
_READ_ONLY: Final = frozenset(
    {
        Opcode.LOOKUP, Opcode.FORGET, Opcode.BATCH_FORGET, Opcode.GETATTR, Opcode.STATX, Opcode.READLINK, Opcode.READ,
        Opcode.STATFS, Opcode.RELEASE, Opcode.FSYNC, Opcode.GETXATTR, Opcode.LISTXATTR, Opcode.FLUSH, Opcode.INIT,
        Opcode.OPENDIR, Opcode.READDIR, Opcode.READDIRPLUS, Opcode.RELEASEDIR, Opcode.FSYNCDIR, Opcode.GETLK,
        Opcode.SETLK, Opcode.SETLKW, Opcode.NOTIFY_REPLY,
        Opcode.ACCESS, Opcode.INTERRUPT, Opcode.BMAP, Opcode.DESTROY, Opcode.POLL, Opcode.LSEEK, Opcode.SYNCFS,
        Opcode.IOCTL,
    }
)  # fmt: skip
"""Requests that modify nothing at home. OPEN is handled separately, since it can truncate."""
ASKS_ATTRIBUTES: Final = frozenset({Opcode.GETATTR, Opcode.STATX})
MAKES_OR_REMOVES_NAMES: Final = {
    Opcode.UNLINK: (0, 1),
    Opcode.RMDIR: (0, 1),
    Opcode.SYMLINK: (0, 1),
    Opcode.CREATE: (CREATE_IN.size, 1),
    Opcode.MKNOD: (MKNOD_IN.size, 1),
    Opcode.MKDIR: (MKDIR_IN.size, 1),
    Opcode.LINK: (LINK_IN.size, 1),
    Opcode.RENAME: (RENAME_IN.size, 2),
    Opcode.RENAME2: (RENAME2_IN.size, 2),
}
"""For each request that changes a directory: the offset of the names in its body, and their number."""
_NO_ENTRY: Final = bytes(ENTRY_BYTES)
ONLY_IN_PROXY: Final = -2
"""The offset of an INVAL_INODE that the kernel does not get."""
_INODE: Final = struct.Struct("=Qqq")
_NAME: Final = struct.Struct("=QII")
_EXPIRE_ONLY: Final = 1
STATX_BTIME, _STATX_BASIC_STATS = 0x800, 0x7FF
_STATX_OUT: Final = struct.Struct("=16x II8xIIIH2x QQQ8x QI4xqI4xQI4xQI4x II120x")
"""struct fuse_statx_out, after the part that it shares with AttrHead."""


def message_length(data: Buffer, offset: int = 0) -> int:
    """Length in bytes, header included, of the message that starts at `offset` (4 bytes must be there)."""
    return int.from_bytes(data[offset : offset + 4], sys.byteorder)


def request(
    opcode: int, unique: int, nodeid: int, body: Buffer = b"", *, uid: int = 0, gid: int = 0, pid: int = 0
) -> bytes:
    """A whole request as the kernel would send it."""
    return HEADER.pack(HEADER_BYTES + len(body), opcode, unique, nodeid, uid, gid, pid, 0) + bytes(body)


def reply(unique: int, body: Buffer = b"") -> bytes:
    """A whole successful reply."""
    return REPLY_HEADER.pack(REPLY_HEADER_BYTES + len(body), 0, unique) + bytes(body)


def error_reply(unique: int, error: int) -> bytes:
    """A whole reply that makes the caller's system call fail with `error` (positive errno)."""
    return REPLY_HEADER.pack(REPLY_HEADER_BYTES, -error, unique)


def statx_out(attr_out: bytes, birth: tuple[int, int] | None = None) -> bytes:
    """The body of a reply to STATX, from that of a reply to GETATTR.  `birth`: seconds and nanoseconds, if known."""
    one, mask = ATTR.unpack(attr_out, ATTR_HEAD.size), _STATX_BASIC_STATS | (STATX_BTIME if birth else 0)
    return attr_out[: ATTR_HEAD.size] + _STATX_OUT.pack(
        *(mask, one.blksize, one.nlink, one.uid, one.gid, one.mode, one.ino, one.size, one.blocks),
        *(one.atime, one.atimensec, *(birth or (0, 0)), one.ctime, one.ctimensec, one.mtime, one.mtimensec),
        *(one.rdev >> 8 & 0xFFF, one.rdev & 0xFF | one.rdev >> 12 & 0xFFF00),
    )


def notification(code: int, body: Buffer = b"") -> bytes:
    """A whole unsolicited message (see fuse_constants.Notify)."""
    return REPLY_HEADER.pack(REPLY_HEADER_BYTES + len(body), code, 0) + bytes(body)


def invalidate_name(directory: int, name: bytes, *, expire_only: bool = True) -> bytes:
    """Build the notification that invalidates a name. Writing it can block on the directory's lock."""
    flags = _EXPIRE_ONLY if expire_only else 0
    return notification(Notify.INVAL_ENTRY, _NAME.pack(directory, len(name), flags) + name + b"\0")


def split_messages(messages: bytes) -> Iterator[bytes]:
    """Each of a sequence of whole messages."""
    start = 0
    while start < len(messages):
        yield messages[start : (start := start + message_length(messages, start))]


def invalidated_name(message: Buffer) -> tuple[int, bytes]:
    """The directory and the name in a result of `invalidate_name`."""
    body = bytes(message[REPLY_HEADER_BYTES:])
    return _NAME.unpack_from(body)[0], body[_NAME.size : -1]


def store_pages(node_id: int, contents: bytes) -> bytes:
    """Build the notification that puts the whole contents of a file into the kernel's page cache."""
    return notification(Notify.STORE, struct.pack("=QQI4x", node_id, 0, len(contents)) + contents)


def extend_file(node_id: int, size_bytes: int, last_byte: bytes = b"\0") -> bytes:
    """Build the notification that raises the kernel's size of a file. It puts `last_byte` into the page cache."""
    return notification(Notify.STORE, struct.pack("=QQI4x", node_id, size_bytes - 1, 1) + last_byte)


def invalidate_pages(node_id: int) -> bytes:
    """Build the notification that drops a file's cached pages and attributes. The next reply waits for it."""
    return notification(Notify.INVAL_INODE, _INODE.pack(node_id, 0, 0))


def invalidate_in_proxy(node_id: int) -> bytes:
    """Like `invalidate_attributes`, for only what the proxy has cached."""
    return notification(Notify.INVAL_INODE, _INODE.pack(node_id, ONLY_IN_PROXY, 0))


def invalidate_attributes(node_id: int) -> bytes:
    """Build the notification that invalidates only a file's attributes.

    Dropping pages could deadlock with a pending read. The kernel drops them itself when it sees a new mtime.
    """
    return notification(Notify.INVAL_INODE, _INODE.pack(node_id, -1, 0))


def changes_something(opcode: int, body: memoryview) -> bool:
    """Whether a request can modify anything at home."""
    if opcode == Opcode.OPEN:
        return bool(int.from_bytes(body[:4], "little") & O_TRUNC)
    return opcode not in _READ_ONLY


def changed_slots(opcode: int, node_id: int, body: memoryview) -> tuple[tuple[int, bytes], ...]:
    """The directories and names that a request makes or removes. Raises WireError."""
    if opcode not in MAKES_OR_REMOVES_NAMES:
        return ()
    offset, count = MAKES_OR_REMOVES_NAMES[opcode]
    directories = (node_id, RENAME_IN.unpack(body).value) if count == 2 else (node_id,)
    return tuple(zip(directories, bytes(body[offset:]).split(b"\0"), strict=False))


def name_at(body: Buffer, offset: int = 0) -> tuple[bytes, int]:
    """The NUL-terminated name at `offset`, and the offset after it. Raises WireError if the NUL is missing."""
    head, zero, _ = bytes(body[offset:]).partition(b"\0")
    if not zero:
        raise WireError("a name without its end")
    return head, offset + len(head) + 1


def forgets(body: Buffer) -> Iterator[ForgetOne]:
    """Yield each entry of a BATCH_FORGET request: a node id and the number of lookups to drop."""
    count = BATCH_FORGET_IN.unpack(body).value
    for index in range(count):
        yield FORGET_ONE.unpack(body, BATCH_FORGET_IN.size + index * FORGET_ONE.size)


def forget_once(node_ids: Sequence[int]) -> bytes:
    """Build the BATCH_FORGET request that drops one lookup of each node.  Empty if there are none."""
    body = BATCH_FORGET_IN.pack(len(node_ids)) + b"".join(FORGET_ONE.pack(node_id, 1) for node_id in node_ids)
    return request(Opcode.BATCH_FORGET, NO_ANSWER, 0, body) if node_ids else b""


def dirent(ino: int, off: int, kind: int, name: bytes) -> bytes:
    """One directory entry (READDIR), padded to 8 bytes; `kind` is DT_*."""
    return DIRENT_HEAD.pack(ino, off, len(name), kind) + name + bytes(-len(name) % 8)


def dirent_bytes(name: bytes) -> int:
    """Size of dirent() for this name; a READDIRPLUS entry is ENTRY_BYTES longer."""
    return (DIRENT_HEAD.size + len(name) + 7) & ~7


def dirent_plus(entry: bytes | None, ino: int, off: int, kind: int, name: bytes) -> bytes:
    """One entry of READDIRPLUS; `entry` None means "no lookup was made" (used for . and ..)."""
    return (entry or _NO_ENTRY) + dirent(ino, off, kind, name)


def encode_dev(major: int, minor: int) -> int:
    """Device number as the protocol carries it (the kernel's new_encode_dev: 12 + 20 bits)."""
    return (minor & 0xFF) | (major & 0xFFF) << 8 | (minor & 0xFFF00) << 12


def decode_dev(dev: int) -> tuple[int, int]:
    """(major, minor) of an encoded device number."""
    return (dev >> 8) & 0xFFF, (dev & 0xFF) | (dev >> 12) & 0xFFF00


def split_seconds(seconds: float) -> tuple[int, int]:
    """(seconds, nanoseconds) as validity times are carried; `seconds` >= 0."""
    whole = int(seconds)
    return whole, int((seconds - whole) * 1e9)
