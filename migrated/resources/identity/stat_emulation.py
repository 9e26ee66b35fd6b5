"""Emulates the stat(2) calls that do not go through call_hooks.py, so that they too report identities as at home.

These are the calls of a program's loader, and of programs that do without the C library, as those of Go do.
Sources: struct stat and struct statx of x86-64.
"""

import asyncio
import ctypes
import errno
import os
import struct
from collections.abc import Callable
from typing import Final, NamedTuple

from migrated.core.devices import Identities
from migrated.core.errors import ProcessGone
from migrated.jail.path_walk import Unresolved, open_descriptor, open_path
from migrated.linux import syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.linux.libc import libc
from migrated.linux.private_uid import swapped
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import FSTAT, LSTAT, NEWFSTATAT, STAT, STATX, InterceptedCall, answer, still_waits
from migrated.relay.emulated_syscalls import AT_FDCWD
from migrated.relay.pending_syscalls import PendingSyscalls

Translate = Callable[[int, int, int, int, int], tuple[int, int, int]]
"""(descriptor, device, inode, atime in seconds, mode) -> the device, inode and atime to report.  May block."""

_AT_SYMLINK_NOFOLLOW, _AT_EMPTY_PATH, _KNOWN_FLAGS = 0x100, 0x1000, 0x7900
_STAT_BYTES, _STATX_BYTES = 144, 256
_UID, _STAT_UID_AT, _STATX_UID_AT = struct.Struct("=I"), 28, 20
_STAT: Final = struct.Struct("=QQ8sI44sq")
"""Device, inode, mode and atime, with what lies between them."""
_STATX: Final = struct.Struct("=28sH2sQ24sq64sII")
"""Mode, inode, atime, major and minor number, likewise."""
_IOVEC: Final = struct.Struct("=QQ")
_LOOKUP_ERRORS: Final = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ELOOP)


def translate_by_table(
    identities: Identities, fd: int, device: int, inode: int, atime_s: int, mode: int
) -> tuple[int, int, int]:
    """A `Translate`, once `identities` is bound."""
    return identities.at_home(device, inode, atime_s, mode) or (device, inode, atime_s)


class _StatRequest(NamedTuple):
    """The arguments of a call, in the form of statx(2).  `address` is the result buffer."""

    directory: int
    path: bytes
    flags: int
    address: int


class StatEmulator(PendingSyscalls):
    """Answers the stat(2) family for one guest.  A call with invalid arguments is left to the kernel.

    `root`: the path of the jail's root.  `proc_device`: that of its /proc; if it is given, `root` is not used.
    """

    def __init__(self, root: str, translate: Translate, *, proc_device: int = 0) -> None:
        super().__init__()
        self._proc_device = proc_device or stat_cached(f"{root}/proc").st_dev
        self._translate = translate

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Answer the call in a thread."""
        self._begin(listener, lambda copy: asyncio.to_thread(self.answer, copy, call), "stat")

    def answer(self, listener: int, call: InterceptedCall) -> None:
        """Answer the call.  May block on home."""
        error = None
        try:
            error = self._emulate(listener, call, _decode_request(call))
        except OSError, ValueError, OverflowError, Unresolved, ProcessGone:
            error = None  # the kernel knows which error to report
        finally:
            answer(listener, call, error)

    def _emulate(self, listener: int, call: InterceptedCall, request: _StatRequest) -> int | None:
        """Carry out the call, and return its errno, or 0."""
        if request.flags & ~_KNOWN_FLAGS or not (request.path or request.flags & _AT_EMPTY_PATH):
            return None
        fd = open_descriptor(call.tid, AT_FDCWD if request.path.startswith(b"/") else request.directory)
        try:
            if request.path:
                start, follows = fd, not request.flags & _AT_SYMLINK_NOFOLLOW
                try:
                    fd = open_path(call.tid, start, request.path, self._proc_device, follows=follows)
                except OSError as error:
                    return error.errno if error.errno in _LOOKUP_ERRORS else None
                os.close(start)
            result = self._statx(fd, request.flags, call.integer(3)) if call.number == STATX else self._stat(fd)
        finally:
            os.close(fd)
        return 0 if still_waits(listener, call) and _write(call.tid, request.address, result) else None

    def _stat(self, fd: int) -> bytes:
        raw = _with_homes_uid(syscalls.raw_stat(fd, _STAT_BYTES), _STAT_UID_AT)
        device, inode, links, mode, between, atime_s = _STAT.unpack_from(raw)
        device, inode, atime_s = self._translate(fd, device, inode, atime_s, mode)
        return _STAT.pack(device, inode, links, mode, between, atime_s) + raw[_STAT.size :]

    def _statx(self, fd: int, flags: int, mask: int) -> bytes:
        raw = _with_homes_uid(syscalls.raw_statx(fd, flags & ~_AT_SYMLINK_NOFOLLOW, mask, _STATX_BYTES), _STATX_UID_AT)
        head, mode, spare, inode, sizes, atime_s, times, major, minor = _STATX.unpack_from(raw)
        device, inode, atime_s = self._translate(fd, os.makedev(major, minor), inode, atime_s, mode)
        fields = head, mode, spare, inode, sizes, atime_s, times, os.major(device), os.minor(device)
        return _STATX.pack(*fields) + raw[_STATX.size :]


def _with_homes_uid(raw: bytes, at: int) -> bytes:
    return raw[:at] + _UID.pack(swapped(*_UID.unpack_from(raw, at))) + raw[at + _UID.size :]


def _write(tid: int, address: int, data: bytes) -> bool:
    """Write to the caller's memory, unless it is protected."""
    buffer = ctypes.create_string_buffer(data, len(data))
    local, remote = _IOVEC.pack(ctypes.addressof(buffer), len(data)), _IOVEC.pack(address, len(data))
    return bool(libc.process_vm_writev(tid, local, 1, remote, 1, 0) == len(data))


def _is_empty(tid: int, address: int) -> bool:
    """Whether the caller has an empty string at `address`, as in glibc's fstat(3).  Cheaper than reading a path."""
    first = ctypes.create_string_buffer(1)
    local, remote = _IOVEC.pack(ctypes.addressof(first), 1), _IOVEC.pack(address, 1)
    return bool(libc.process_vm_readv(tid, local, 1, remote, 1, 0) == 1 and first.raw == b"\0")


def _decode_request(call: InterceptedCall) -> _StatRequest:
    """Decode the arguments of an intercepted call.  Raises OSError or ValueError."""
    words = call.words
    if call.number == FSTAT:
        if call.integer(0) < 0:
            raise ValueError("no descriptor")
        return _StatRequest(call.integer(0), b"", _AT_EMPTY_PATH, words[1])
    if call.number in (STAT, LSTAT):
        flags = _AT_SYMLINK_NOFOLLOW if call.number == LSTAT else 0
        return _StatRequest(AT_FDCWD, read_path_argument(call.tid, words[0]), flags, words[1])
    path = read_path_argument(call.tid, words[1]) if words[1] and not _is_empty(call.tid, words[1]) else b""
    if call.number == NEWFSTATAT:
        return _StatRequest(call.integer(0), path, call.integer(3), words[2])
    return _StatRequest(call.integer(0), path, call.integer(2), words[4])
