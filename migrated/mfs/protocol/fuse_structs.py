"""The structures of the kernel's FUSE protocol, converted between bytes and named tuples. Pure.

Numbers are in native byte order ("="), which all nodes of a cluster must share. Data that is too short raises WireError
and nothing else.
"""

import struct
from typing import Any, Final, NamedTuple

Buffer = bytes | bytearray | memoryview


class WireError(ValueError):
    """A message that does not follow the protocol."""


class Layout[T: tuple[Any, ...]]:
    """One structure of the protocol: pack() and unpack() between bytes and a named tuple."""

    __slots__ = ("_struct", "_type", "pack", "pack_into", "size")

    def __init__(self, form: str, kind: type[T]) -> None:
        self._struct = struct.Struct(form)
        self._type = kind
        self.size = self._struct.size
        self.pack = self._struct.pack
        self.pack_into = self._struct.pack_into

    def unpack(self, data: Buffer, offset: int = 0) -> T:
        """Fields found at `offset`; raises WireError when the data is too short."""
        try:
            fields = self._struct.unpack_from(data, offset)
        except struct.error as error:
            raise WireError(f"{self._type.__name__}: {error}") from None
        return tuple.__new__(self._type, fields)


class Header(NamedTuple):
    """Header of every request. `extlen` is the size of the extensions after the body, in 8-byte units."""

    length: int
    opcode: int
    unique: int
    nodeid: int
    uid: int
    gid: int
    pid: int
    extlen: int


class ReplyHeader(NamedTuple):
    """Header of every reply. `error` is 0 or a negative errno; a notification has `unique` 0."""

    length: int
    error: int
    unique: int


class Attr(NamedTuple):
    """Attributes of an inode; times in seconds and nanoseconds, `rdev` as encode_dev() gives it."""

    ino: int
    size: int
    blocks: int
    atime: int
    mtime: int
    ctime: int
    atimensec: int
    mtimensec: int
    ctimensec: int
    mode: int
    nlink: int
    uid: int
    gid: int
    rdev: int
    blksize: int
    flags: int


class EntryHead(NamedTuple):
    """The part of a LOOKUP-style reply before the Attr. A `nodeid` of 0 caches the name as missing."""

    nodeid: int
    generation: int
    entry_valid: int
    attr_valid: int
    entry_valid_nsec: int
    attr_valid_nsec: int


class AttrHead(NamedTuple):
    """Reply to GETATTR and SETATTR, before the Attr."""

    attr_valid: int
    attr_valid_nsec: int


class GetattrIn(NamedTuple):
    flags: int
    fh: int


class SetattrIn(NamedTuple):
    valid: int
    fh: int
    size: int
    lock_owner: int
    atime: int
    mtime: int
    ctime: int
    atimensec: int
    mtimensec: int
    ctimensec: int
    mode: int
    uid: int
    gid: int


class MknodIn(NamedTuple):
    mode: int
    rdev: int
    umask: int


class MkdirIn(NamedTuple):
    mode: int
    umask: int


class Rename2In(NamedTuple):
    newdir: int
    flags: int


class OpenIn(NamedTuple):
    flags: int
    open_flags: int


class CreateIn(NamedTuple):
    flags: int
    mode: int
    umask: int
    open_flags: int


class OpenOut(NamedTuple):
    fh: int
    open_flags: int
    backing_id: int


class ReleaseIn(NamedTuple):
    fh: int
    flags: int
    release_flags: int
    lock_owner: int


class FlushIn(NamedTuple):
    fh: int
    lock_owner: int


class ReadIn(NamedTuple):
    fh: int
    offset: int
    size: int
    read_flags: int
    lock_owner: int
    flags: int


class WriteIn(NamedTuple):
    fh: int
    offset: int
    size: int
    write_flags: int
    lock_owner: int
    flags: int


class One(NamedTuple):
    """A structure of a single number."""

    value: int


class StatfsOut(NamedTuple):
    blocks: int
    bfree: int
    bavail: int
    files: int
    ffree: int
    bsize: int
    namelen: int
    frsize: int


class FsyncIn(NamedTuple):
    fh: int
    fsync_flags: int


class SetxattrIn(NamedTuple):
    size: int
    flags: int


class FallocateIn(NamedTuple):
    fh: int
    offset: int
    length: int
    mode: int


class DirentHead(NamedTuple):
    """The part of a directory entry before its name. `off` is the position of the next entry."""

    ino: int
    off: int
    namelen: int
    type: int


class OffsetQuestionIn(NamedTuple):
    """An IOCTL with eight bytes of data.  The only one that MFS has is OFFSET_QUESTION."""

    fh: int
    command: int
    offset: int


class LseekIn(NamedTuple):
    fh: int
    offset: int
    whence: int


class CopyFileRangeIn(NamedTuple):
    fh_in: int
    off_in: int
    nodeid_out: int
    fh_out: int
    off_out: int
    length: int
    flags: int


class ForgetOne(NamedTuple):
    nodeid: int
    nlookup: int


class LockIn(NamedTuple):
    """A lock request for bytes `start` to `end` inclusive. `pid` is 0 for an unlock."""

    fh: int
    owner: int
    start: int
    end: int
    type: int
    pid: int
    lock_flags: int


class LockOut(NamedTuple):
    start: int
    end: int
    type: int
    pid: int


class PollIn(NamedTuple):
    fh: int
    kh: int
    flags: int
    events: int


_ATTR: Final = "QQQQQQIIIIIIIIII"
HEADER: Final = Layout("=IIQQIIIH2x", Header)
REPLY_HEADER: Final = Layout("=IiQ", ReplyHeader)
ATTR: Final = Layout("=" + _ATTR, Attr)
ENTRY_HEAD: Final = Layout("=QQQQII", EntryHead)
ATTR_HEAD: Final = Layout("=QI4x", AttrHead)
GETATTR_IN: Final = Layout("=I4xQ", GetattrIn)
SETATTR_IN: Final = Layout("=I4xQQQQQQIIII4xII4x", SetattrIn)
MKNOD_IN: Final = Layout("=III4x", MknodIn)
MKDIR_IN: Final = Layout("=II", MkdirIn)
RENAME_IN: Final = Layout("=Q", One)
RENAME2_IN: Final = Layout("=QI4x", Rename2In)
LINK_IN: Final = Layout("=Q", One)
OPEN_IN: Final = Layout("=II", OpenIn)
CREATE_IN: Final = Layout("=IIII", CreateIn)
OPEN_OUT: Final = Layout("=QIi", OpenOut)
RELEASE_IN: Final = Layout("=QIIQ", ReleaseIn)
FLUSH_IN: Final = Layout("=Q8xQ", FlushIn)
READ_IN: Final = Layout("=QQIIQI4x", ReadIn)
WRITE_IN: Final = Layout("=QQIIQI4x", WriteIn)
WRITE_OUT: Final = Layout("=I4x", One)
STATFS_OUT: Final = Layout("=QQQQQIII28x", StatfsOut)
FSYNC_IN: Final = Layout("=QI4x", FsyncIn)
SETXATTR_IN: Final = Layout("=II", SetxattrIn)
GETXATTR_IN: Final = Layout("=I4x", One)
GETXATTR_OUT: Final = Layout("=I4x", One)
ACCESS_IN: Final = Layout("=I4x", One)
INTERRUPT_IN: Final = Layout("=Q", One)
FALLOCATE_IN: Final = Layout("=QQQI4x", FallocateIn)
DIRENT_HEAD: Final = Layout("=QQII", DirentHead)
LSEEK_IN: Final = Layout("=QQI4x", LseekIn)
LSEEK_OUT: Final = Layout("=Q", One)
OFFSET_QUESTION_IN: Final = Layout("=Q4xI16xq", OffsetQuestionIn)
OFFSET_QUESTION_OUT: Final = Layout("=16xq", One)
COPY_FILE_RANGE_IN: Final = Layout("=QQQQQQQ", CopyFileRangeIn)
FORGET_IN: Final = Layout("=Q", One)
BATCH_FORGET_IN: Final = Layout("=I4x", One)
FORGET_ONE: Final = Layout("=QQ", ForgetOne)
LOCK_IN: Final = Layout("=QQQQIII4x", LockIn)
LOCK_OUT: Final = Layout("=QQII", LockOut)
POLL_IN: Final = Layout("=QQII", PollIn)
POLL_OUT: Final = Layout("=I4x", One)
