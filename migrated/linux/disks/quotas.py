"""Reads what the quotas of users, groups and btrfs subvolumes leave.  A quota that cannot be read leaves nothing.

Sources: quotactl(2), linux/btrfs.h, and the kernel's fs/btrfs/sysfs.c.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import stat
import struct
import uuid
from collections.abc import Iterator
from typing import Final

from migrated.linux.libc import libc

_SYS_QUOTACTL_FD: Final = 443
_GET_QUOTA: Final = 0x800007 << 8
_OF_USER, _OF_GROUP = 0, 1
_QUOTA: Final = struct.Struct("=3Q48x")  # struct if_dqblk: the hard and the soft limit, and the bytes in use
_LIMIT_UNIT_BYTES: Final = 1024
_NO_QUOTAS: Final = (errno.ENOSYS, errno.ESRCH)
_FS_INFO, _INO_LOOKUP = 0x8400941F, 0xD0009412
_FS_INFO_ARGS: Final = struct.Struct("=16x16s992x")
_INO_LOOKUP_ARGS: Final = struct.Struct("=QQ4080x")
_SUBVOLUME_ROOT: Final = 256
"""The one inode that any user may look up.  The answer has the number of the descriptor's subvolume."""
_RESERVED: Final = ("rsv_data", "rsv_meta_pertrans", "rsv_meta_prealloc")
_SYS_FS: Final = "/sys/fs"
_held_sys_fs: int | None = None


def keep_quotas_readable() -> None:
    """Call this before giving up /sys, which alone shows users the quotas of btrfs.  Holds a descriptor for good."""
    global _held_sys_fs
    with contextlib.suppress(FileNotFoundError):  # a container without /sys
        _held_sys_fs = os.open(_SYS_FS, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)


def quota_left_bytes(fd: int, owners: tuple[int, int] | None = None, *, by_subvolume: bool) -> list[int]:
    """What each limit leaves that applies to an open file, or in a directory to new files of `owners`.

    Raises OSError.
    """
    if by_subvolume:
        try:
            return list(_left_in_groups(fd))
        except FileNotFoundError, PermissionError:
            return [0]
    status = os.fstat(fd)
    own = os.geteuid(), os.getegid()
    charged = (owners or own) if stat.S_ISDIR(status.st_mode) else (status.st_uid, status.st_gid)
    # Only one's own quota tells whether there are any: the question for another's is refused first.
    kinds = [kind for kind in (_OF_USER, _OF_GROUP) if _quota(fd, kind, own[kind])[0] not in _NO_QUOTAS]
    return [left for kind in kinds for left in left_under(*_quota(fd, kind, charged[kind]))]


def left_under(error: int, quota: bytes) -> list[int]:
    """What the limits in an answer of quotactl(2) leave.  A soft limit counts, since its grace time may end."""
    *limits, used_bytes = _QUOTA.unpack(quota)
    return [0] if error else [max(0, limit * _LIMIT_UNIT_BYTES - used_bytes) for limit in limits if limit]


def _quota(fd: int, kind: int, number: int) -> tuple[int, bytes]:
    found = ctypes.create_string_buffer(_QUOTA.size)
    result = libc.syscall(*map(ctypes.c_long, (_SYS_QUOTACTL_FD, fd, _GET_QUOTA | kind, number)), found)
    return ctypes.get_errno() if result < 0 else 0, found.raw


def _left_in_groups(fd: int) -> Iterator[int]:
    """The subvolume has a group of its own.  /sys does not tell which higher groups it is in, so all of them count."""
    top = f"{_SYS_FS if _held_sys_fs is None else '.'}/btrfs"
    with_quotas = [name for name in _listed(top) if os.access(f"{top}/{name}/qgroups", os.F_OK, dir_fd=_held_sys_fs)]
    if not with_quotas:
        return  # without opening a directory, which its watchers would see
    name, subvolume = _subvolume_of(fd)
    for group in _listed(f"{top}/{name}/qgroups") if name in with_quotas else ():
        level, _, number = group.partition("_")
        if level.isdigit() and (level != "0" or int(number) == subvolume):
            directory = f"{top}/{name}/qgroups/{group}"
            for used in ("referenced", "exclusive"):
                if limit := _number(f"{directory}/max_{used}"):
                    yield max(0, limit - sum(_number(f"{directory}/{part}") for part in (used, *_RESERVED)))


def _subvolume_of(fd: int) -> tuple[str, int]:
    with contextlib.ExitStack() as cleanup:
        if fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_PATH:
            cleanup.callback(os.close, fd := os.open(".", os.O_RDONLY | os.O_CLOEXEC, dir_fd=fd))
        fcntl.ioctl(fd, _FS_INFO, facts := bytearray(_FS_INFO_ARGS.size))
        fcntl.ioctl(fd, _INO_LOOKUP, lookup := bytearray(_INO_LOOKUP_ARGS.pack(0, _SUBVOLUME_ROOT)))
    return str(uuid.UUID(bytes=_FS_INFO_ARGS.unpack(facts)[0])), _INO_LOOKUP_ARGS.unpack(lookup)[0]


def _listed(path: str) -> list[str]:
    with _opened(path) as fd:
        return os.listdir(fd)


def _number(path: str) -> int:
    with _opened(path) as fd:
        return int(os.read(fd, 32))


@contextlib.contextmanager
def _opened(path: str) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC, dir_fd=_held_sys_fs)
    try:
        yield fd
    finally:
        os.close(fd)
