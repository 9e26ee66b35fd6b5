"""File system calls that Python's os module lacks, through ctypes.

Covers mounts (mount, fsmount, umount2, open_tree, move_mount, pivot_root), setns, unshare, prctl, renameat2, fallocate,
utimensat, getdents64, fstatfs, setfsuid, setfsgid, getxattr, inotify and file handles.
Each wrapper raises OSError with the kernel's errno; none of them keeps state or decides anything.
"""

import ctypes
import os
import struct
from collections.abc import Iterator, Mapping
from typing import Final

from migrated.linux.libc import libc

_EVENT: Final = struct.Struct("=iIII")
_EVENTS_BYTES: Final = 1 << 16
MS_RDONLY: Final = 1
MS_NOSUID: Final = 2
MS_NODEV: Final = 4
MS_NOEXEC: Final = 8
MS_BIND: Final = 4096
MS_REC: Final = 16384
MS_PRIVATE: Final = 1 << 18
MS_SLAVE: Final = 1 << 19
MNT_DETACH: Final = 2
UMOUNT_NOFOLLOW: Final = 8
UTIME_NOW: Final = (1 << 30) - 1
UTIME_OMIT: Final = (1 << 30) - 2
KEEP_SIZE: Final = 1
"""A mode of fallocate(2)."""
PR_SET_DUMPABLE: Final = 4
PR_SET_SECUREBITS: Final = 28
PR_SET_NO_NEW_PRIVS: Final = 38
SECBIT_NO_SETUID_FIXUP: Final = 4

_i: Final = ctypes.c_int
_l: Final = ctypes.c_long
_ul: Final = ctypes.c_ulong
_s: Final = ctypes.c_char_p
_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_HANDLE: Final = struct.Struct("=Ii")
_HANDLE_BYTES: Final = 128
_AT_RECURSIVE: Final = 0x8000
_OPEN_TREE_CLONE: Final = 1
_MOVE_MOUNT_F_EMPTY_PATH: Final = 4
_FSOPEN_CLOEXEC, _FSMOUNT_CLOEXEC, _FSCONFIG_SET_STRING, _FSCONFIG_CMD_CREATE = 1, 1, 1, 6
_FSPICK_CLOEXEC, _FSCONFIG_CMD_RECONFIGURE = 1, 7
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_SYS_OPEN_TREE: Final = 428
_SYS_MOVE_MOUNT: Final = 429
_SYS_FSOPEN, _SYS_FSCONFIG, _SYS_FSMOUNT, _SYS_FSPICK = 430, 431, 432, 433
"""System calls from 424 on have one number on every architecture."""
_CAPABILITY_VERSION_3: Final = 0x20080522
_STATFS_WORDS: Final = 32
_TIMESPECS: Final = struct.Struct("=qqqq")
MODIFY, ATTRIB, CLOSE_WRITE, MOVED, CREATE, DELETE = 0x2, 0x4, 0x8, 0xC0, 0x100, 0x200
DIRECTORY_EVENTS: Final = MODIFY | ATTRIB | MOVED | CREATE | DELETE | 0x01000000  # IN_ONLYDIR


def _check(result: int, what: str) -> int:
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error), what)
    return result


def mount(source: str, target: str, fstype: str | None, flags: int, data: str | None = None) -> None:
    """mount(2)."""
    kind = fstype.encode() if fstype is not None else None
    options = os.fsencode(data) if data is not None else None
    _check(libc.mount(os.fsencode(source), os.fsencode(target), kind, flags, options), target)


def umount(target: str, flags: int = MNT_DETACH) -> None:
    """umount2(2)."""
    _check(libc.umount2(os.fsencode(target), flags), target)


def clone_tree(path: str, *, follows: bool = True) -> int:
    """A descriptor for a detached copy of all mounts at and below `path` (open_tree(2)).

    `follows`: whether a symbolic link at `path` is followed, or is copied itself.
    """
    flags = _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC | (0 if follows else _AT_SYMLINK_NOFOLLOW)
    return _check(libc.syscall(_l(_SYS_OPEN_TREE), _l(_AT_FDCWD), _s(os.fsencode(path)), _l(flags)), path)


def detached_mount(fstype: str, options: Mapping[str, str]) -> int:
    """A descriptor for a new file system, nosuid and noexec, that is not mounted anywhere yet (fsmount(2))."""
    context = _check(libc.syscall(_SYS_FSOPEN, fstype.encode(), _FSOPEN_CLOEXEC), fstype)
    try:
        for name, value in {"source": fstype, **options}.items():
            _check(libc.syscall(_SYS_FSCONFIG, context, _FSCONFIG_SET_STRING, name.encode(), value.encode(), 0), name)
        _check(libc.syscall(_SYS_FSCONFIG, context, _FSCONFIG_CMD_CREATE, None, None, 0), fstype)
        return _check(libc.syscall(_SYS_FSMOUNT, context, _FSMOUNT_CLOEXEC, MS_NOSUID | MS_NOEXEC), fstype)
    finally:
        os.close(context)


def drop_unused_inodes(mount_point: str) -> None:
    """Make the kernel drop the names and inodes of one file system that nothing uses, as it does when memory is short.

    A reconfiguration that changes nothing has this effect.  Source: reconfigure_super in fs/super.c.
    """
    path = _s(os.fsencode(mount_point))
    context = _check(libc.syscall(_SYS_FSPICK, _l(_AT_FDCWD), path, _FSPICK_CLOEXEC), mount_point)
    try:
        _check(libc.syscall(_SYS_FSCONFIG, context, _FSCONFIG_CMD_RECONFIGURE, None, None, 0), mount_point)
    finally:
        os.close(context)


def attach_tree(tree_fd: int, target: str) -> None:
    """Mount what clone_tree() copied at `target` (move_mount(2))."""
    here, there = _s(b""), _s(os.fsencode(target))
    flags = _l(_MOVE_MOUNT_F_EMPTY_PATH)
    _check(libc.syscall(_l(_SYS_MOVE_MOUNT), _l(tree_fd), here, _l(_AT_FDCWD), there, flags), target)


def pivot_root_here() -> None:
    """Make the working directory, which must be a mount point, the root, and detach the old root (pivot_root(2))."""
    _check(libc.pivot_root(b".", b"."), "pivot_root")
    umount(".", MNT_DETACH)


def prctl(option: int, value: int) -> None:
    """prctl(2) with one argument."""
    _check(libc.prctl(option, value, 0, 0, 0), f"prctl {option}")


def renameat2(old_dir: int, old: bytes, new_dir: int, new: bytes, flags: int) -> None:
    """renameat2(2)."""
    _check(libc.renameat2(old_dir, old, new_dir, new, flags), "renameat2")


def fallocate(fd: int, mode: int, offset: int, length: int) -> None:
    """fallocate(2)."""
    _check(libc.fallocate64(fd, mode, offset, length), "fallocate")


def utimens(path: str, atime: tuple[int, int], mtime: tuple[int, int]) -> None:
    """utimensat(2) on a path; pairs of seconds and nanoseconds, the latter may be UTIME_NOW or UTIME_OMIT."""
    times = _TIMESPECS.pack(*atime, *mtime)
    _check(libc.utimensat(_AT_FDCWD, os.fsencode(path), times, 0), path)


def getdents(fd: int, buffer: ctypes.Array[ctypes.c_char]) -> int:
    """getdents64(2): bytes filled, 0 at the end of the directory."""
    return _check(libc.getdents64(fd, buffer, len(buffer)), "getdents64")


def file_system_type(fd: int) -> int:
    """The file system's magic number, from fstatfs(2)."""
    words = (_ul * _STATFS_WORDS)()
    _check(libc.fstatfs(fd, words), "fstatfs")
    return int(words[0])


def set_fs_ids(uid: int, gid: int) -> None:
    """Set the file system user and group, which own new files.  The kernel silently ignores a forbidden id."""
    libc.setfsgid(gid)
    libc.setfsuid(uid)


def fs_ids() -> tuple[int, int]:
    """The file system user and group of this thread."""
    return libc.setfsuid(-1) & 0xFFFFFFFF, libc.setfsgid(-1) & 0xFFFFFFFF


def keep_capabilities(mask: int) -> None:
    """Permanently drop every capability of this thread except those in `mask` (bits below 32), by capset(2)."""
    head = struct.pack("=Ii", _CAPABILITY_VERSION_3, 0)
    sets = struct.pack("=6I", mask, mask, 0, 0, 0, 0)  # effective, permitted, inheritable, and their upper halves
    _check(libc.capset(head, sets), "capset")


def inotify_init(flags: int) -> int:
    """inotify_init1(2)."""
    return _check(libc.inotify_init1(flags), "inotify_init1")


def inotify_add_watch(fd: int, path: str, mask: int) -> int:
    """inotify_add_watch(2)."""
    return _check(libc.inotify_add_watch(fd, os.fsencode(path), mask), path)


def inotify_rm_watch(fd: int, number: int) -> None:
    """inotify_rm_watch(2)."""
    _check(libc.inotify_rm_watch(fd, number), "inotify_rm_watch")


def inotify_events(fd: int) -> Iterator[tuple[int, int, bytes]]:
    """Read all queued events from the non-blocking `fd`: watch descriptor, mask and name of each."""
    while True:
        try:
            data = os.read(fd, _EVENTS_BYTES)
        except BlockingIOError:
            return
        at = 0
        while at < len(data):
            number, mask, _, length = _EVENT.unpack_from(data, at)
            at += _EVENT.size + length
            yield number, mask, data[at - length : at].rstrip(b"\0")
        if len(data) < _EVENTS_BYTES // 2:
            return  # a short read: the queue is empty


def handle_of(fd: int) -> tuple[int, bytes]:
    """name_to_handle_at(2): the handle's type and bytes."""
    packed = ctypes.create_string_buffer(_HANDLE.pack(_HANDLE_BYTES, 0) + bytes(_HANDLE_BYTES))
    _check(libc.name_to_handle_at(fd, b"", packed, ctypes.byref(_i()), _AT_EMPTY_PATH), "name_to_handle_at")
    size, kind = _HANDLE.unpack_from(packed)
    return kind, packed.raw[_HANDLE.size :][:size]


def open_by_handle(kind: int, handle: bytes) -> int:
    """open_by_handle_at(2) with O_PATH, in the file system of the working directory."""
    packed = _HANDLE.pack(len(handle), kind) + handle
    return _check(libc.open_by_handle_at(_AT_FDCWD, packed, os.O_PATH | os.O_CLOEXEC), "open_by_handle_at")
