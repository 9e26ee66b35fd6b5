"""Opcodes, notification codes and flags of the kernel's FUSE protocol 7.x (include/uapi/linux/fuse.h).

Each has the kernel's name without its prefix. The module is pure, and is shared by MFS and the hpc file system. Values
that are compared on every request are plain integers, since accessing an enum member takes ten times as long.
"""

import enum
from typing import Final

KERNEL_MAJOR: Final = 7
KERNEL_MINOR: Final = 45
"""Newest minor version whose structures this codec knows; the kernel adapts to the lower of the two."""
OLDEST_MINOR: Final = 31
"""Linux 5.4; older kernels use shorter structures."""

ROOT_ID: Final = 1
UNKNOWN_INO: Final = 0xFFFFFFFF
MIN_READ_BUFFER: Final = 8192
"""The kernel refuses to hand a request to a read() with a smaller buffer."""


class Opcode:
    """Operation of a request."""

    LOOKUP: Final = 1
    FORGET: Final = 2
    GETATTR: Final = 3
    SETATTR: Final = 4
    READLINK: Final = 5
    SYMLINK: Final = 6
    MKNOD: Final = 8
    MKDIR: Final = 9
    UNLINK: Final = 10
    RMDIR: Final = 11
    RENAME: Final = 12
    LINK: Final = 13
    OPEN: Final = 14
    READ: Final = 15
    WRITE: Final = 16
    STATFS: Final = 17
    RELEASE: Final = 18
    FSYNC: Final = 20
    SETXATTR: Final = 21
    GETXATTR: Final = 22
    LISTXATTR: Final = 23
    REMOVEXATTR: Final = 24
    FLUSH: Final = 25
    INIT: Final = 26
    OPENDIR: Final = 27
    READDIR: Final = 28
    RELEASEDIR: Final = 29
    FSYNCDIR: Final = 30
    GETLK: Final = 31
    SETLK: Final = 32
    SETLKW: Final = 33
    ACCESS: Final = 34
    CREATE: Final = 35
    INTERRUPT: Final = 36
    BMAP: Final = 37
    DESTROY: Final = 38
    IOCTL: Final = 39
    POLL: Final = 40
    NOTIFY_REPLY: Final = 41
    BATCH_FORGET: Final = 42
    FALLOCATE: Final = 43
    READDIRPLUS: Final = 44
    RENAME2: Final = 45
    LSEEK: Final = 46
    COPY_FILE_RANGE: Final = 47
    SETUPMAPPING: Final = 48
    REMOVEMAPPING: Final = 49
    SYNCFS: Final = 50
    TMPFILE: Final = 51
    STATX: Final = 52
    COPY_FILE_RANGE_64: Final = 53
    REQUESTER: Final = 1 << 16
    """Not the kernel's: see requesters."""


UNANSWERED: Final = frozenset(
    {Opcode.FORGET, Opcode.BATCH_FORGET, Opcode.INTERRUPT, Opcode.NOTIFY_REPLY, Opcode.REQUESTER}
)
"""Requests after which the kernel does not wait for an answer."""


class Notify:
    """Code of an unsolicited message to the kernel (a reply with unique 0)."""

    POLL: Final = 1
    INVAL_INODE: Final = 2
    INVAL_ENTRY: Final = 3
    STORE: Final = 4
    RETRIEVE: Final = 5
    DELETE: Final = 6
    RESEND: Final = 7
    INC_EPOCH: Final = 8


class InitFlag(enum.IntFlag):
    """Capabilities offered and accepted in INIT; bits 32 and up travel in flags2."""

    ASYNC_READ = 1 << 0
    POSIX_LOCKS = 1 << 1
    FILE_OPS = 1 << 2
    ATOMIC_O_TRUNC = 1 << 3
    EXPORT_SUPPORT = 1 << 4
    BIG_WRITES = 1 << 5
    DONT_MASK = 1 << 6
    SPLICE_WRITE = 1 << 7
    SPLICE_MOVE = 1 << 8
    SPLICE_READ = 1 << 9
    FLOCK_LOCKS = 1 << 10
    HAS_IOCTL_DIR = 1 << 11
    AUTO_INVAL_DATA = 1 << 12
    DO_READDIRPLUS = 1 << 13
    READDIRPLUS_AUTO = 1 << 14
    ASYNC_DIO = 1 << 15
    WRITEBACK_CACHE = 1 << 16
    NO_OPEN_SUPPORT = 1 << 17
    PARALLEL_DIROPS = 1 << 18
    HANDLE_KILLPRIV = 1 << 19
    POSIX_ACL = 1 << 20
    ABORT_ERROR = 1 << 21
    MAX_PAGES = 1 << 22
    CACHE_SYMLINKS = 1 << 23
    NO_OPENDIR_SUPPORT = 1 << 24
    EXPLICIT_INVAL_DATA = 1 << 25
    MAP_ALIGNMENT = 1 << 26
    SUBMOUNTS = 1 << 27
    HANDLE_KILLPRIV_V2 = 1 << 28
    SETXATTR_EXT = 1 << 29
    INIT_EXT = 1 << 30
    SECURITY_CTX = 1 << 32
    HAS_INODE_DAX = 1 << 33
    CREATE_SUPP_GROUP = 1 << 34
    HAS_EXPIRE_ONLY = 1 << 35
    DIRECT_IO_ALLOW_MMAP = 1 << 36
    PASSTHROUGH = 1 << 37
    NO_EXPORT_SUPPORT = 1 << 38
    HAS_RESEND = 1 << 39
    ALLOW_IDMAP = 1 << 40
    OVER_IO_URING = 1 << 41
    REQUEST_TIMEOUT = 1 << 42


class OpenReply:
    """FOPEN_* flags of an open reply."""

    DIRECT_IO: Final = 1
    KEEP_CACHE: Final = 2
    NONSEEKABLE: Final = 4
    CACHE_DIR: Final = 8
    STREAM: Final = 16
    NOFLUSH: Final = 32
    PARALLEL_DIRECT_WRITES: Final = 64
    PASSTHROUGH: Final = 128


class SetattrValid:
    """FATTR_* bits: which fields of a SETATTR request count."""

    MODE: Final = 1 << 0
    UID: Final = 1 << 1
    GID: Final = 1 << 2
    SIZE: Final = 1 << 3
    ATIME: Final = 1 << 4
    MTIME: Final = 1 << 5
    FH: Final = 1 << 6
    ATIME_NOW: Final = 1 << 7
    MTIME_NOW: Final = 1 << 8
    LOCKOWNER: Final = 1 << 9
    CTIME: Final = 1 << 10
    KILL_SUIDGID: Final = 1 << 11


GETATTR_FH: Final = 1
WRITE_CACHE: Final = 1
"""Delayed write from the page cache; the file handle is only a guess of the kernel."""
WRITE_LOCKOWNER: Final = 2
WRITE_KILL_SUIDGID: Final = 4
OPEN_KILL_SUIDGID: Final = 1
FSYNC_FDATASYNC: Final = 1
RELEASE_FLUSH: Final = 1
RELEASE_FLOCK_UNLOCK: Final = 2
LK_FLOCK: Final = 1
FMODE_EXEC: Final = 0x20
"""In the flags of OPEN when the kernel opens a program to execute it."""
