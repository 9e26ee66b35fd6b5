"""Emulates the stat(2) family so that a guest that walks directories keeps seeing the same device numbers.

A FUSE mount has a different device number on each host.  Programs that use fts(3), such as `rm -r` and `find`, abort
when a directory's device number changes.
Sources: struct stat and struct statx of x86-64, openat2(2).
"""

from __future__ import annotations

import os
import stat
import struct
from typing import Final, NamedTuple

from migrated.core.devices import KnownDevices, mix_in_device, mount_point
from migrated.jail.jail import Jail
from migrated.linux import syscalls
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.seccomp_notify import FSTAT, LSTAT, NEWFSTATAT, STAT, STATX, InterceptedCall, answer
from migrated.probe.fds import has_directory_open
from migrated.probe.mounts import compares_devices
from migrated.relay.emulated_syscalls import EmulatedSyscalls, read_path

_AT_FDCWD, _AT_EMPTY_PATH, _AT_SYMLINK_NOFOLLOW = -100, 0x1000, 0x100
_STAT_BYTES, _STATX_BYTES, _STATX_INODE, _STATX_DEVICE = 144, 256, 32, 136
_OWN_ROOTS: Final = ("/proc", "/sys", "/dev")


class _StatRequest(NamedTuple):
    """The arguments of a call, in the form of statx(2).  `address` is the result buffer."""

    directory: int
    path: bytes
    flags: int
    address: int


class StatEmulator(EmulatedSyscalls):
    """Answers the stat(2) family for one guest."""

    def __init__(self) -> None:
        super().__init__()
        self._user = Credentials(0, 0)
        self._known: KnownDevices | None = None
        self._root = -1
        self._mounted = 0
        """The device number of the MFS mount, or 0 for a local guest."""

    def begin(self, known: KnownDevices, jail: Jail) -> None:
        """Start emulating, with the device numbers `known`.  Raises OSError."""
        spec = jail.spec
        self._user = Credentials(spec.uid, spec.gid, tuple(spec.groups))
        self._known = known
        self._root = os.open(f"/proc/{jail.init_pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._mounted = os.fstat(self._root).st_dev if spec.root == "mfs" else 0

    def known(self, jail: Jail) -> KnownDevices | None:
        """The device numbers that the stopped guest must keep seeing after a move; None if it remembers none."""
        if not (has_directory_open(jail.pids()) or compares_devices(jail.pids())):
            return None
        return self._known or KnownDevices({}, os.stat(f"/proc/{jail.init_pid}/root").st_dev)

    def close(self) -> None:
        """Release the guest's root directory.  Idempotent."""
        if self._root >= 0:
            os.close(self._root)
            self._root = -1

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Answer the call, or let the kernel run it if emulation has not begun."""
        if self._known is None:
            answer(listener, call, None)  # the caller is CRIU, during the restore
        else:
            super().take(listener, call)

    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        try:
            request = _decode_request(call)
            fd = self._open(call, request)
            try:
                return self._status(call, request, fd)
            finally:
                os.close(fd)
        except (OSError, ValueError):
            return None

    def _open(self, call: InterceptedCall, request: _StatRequest) -> int:
        """Open the file that the call refers to, with O_PATH.  Raises OSError."""
        base = "cwd" if request.directory == _AT_FDCWD else f"fd/{request.directory}"
        base_link = f"/proc/{call.tid}/{base}"
        if not request.path:
            if not request.flags & _AT_EMPTY_PATH:
                raise FileNotFoundError
            return os.open(base_link, os.O_PATH | os.O_CLOEXEC)
        flags = os.O_PATH | os.O_CLOEXEC | (os.O_NOFOLLOW if request.flags & _AT_SYMLINK_NOFOLLOW else 0)
        if flags & os.O_NOFOLLOW and b"/" not in request.path and request.path != b"..":
            directory = os.open(base_link, os.O_PATH | os.O_CLOEXEC)
            try:
                with acting_as(self._user):
                    return os.open(request.path, flags, dir_fd=directory)
            finally:
                os.close(directory)
        path = (
            request.path
            if request.path.startswith(b"/")
            else os.path.join(os.readlink(os.fsencode(base_link)), request.path)
        )
        with acting_as(self._user):
            return syscalls.open_in_root(self._root, path, flags)

    def _status(self, call: InterceptedCall, request: _StatRequest, fd: int) -> tuple[int, bytes]:
        status = os.fstat(fd)
        inode, device = self._reported_ids(status, os.readlink(f"/proc/self/fd/{fd}"))
        if call.number == STATX:
            flags = request.flags & ~_AT_SYMLINK_NOFOLLOW
            written = bytearray(syscalls.raw_statx(fd, flags, call.words[3] & 0xFFFFFFFF, _STATX_BYTES))
            struct.pack_into("=Q", written, _STATX_INODE, inode)
            struct.pack_into("=II", written, _STATX_DEVICE, os.major(device), os.minor(device))
        else:
            written = bytearray(syscalls.raw_stat(fd, _STAT_BYTES))
            struct.pack_into("=QQ", written, 0, device, inode)
        return request.address, bytes(written)

    def _reported_ids(self, status: os.stat_result, path: str) -> tuple[int, int]:
        """The inode and device numbers to report to the guest."""
        assert self._known is not None
        home = self._known.home
        number = home.get(mount_point(path, home), 0)
        if self._mounted and status.st_dev != self._mounted:
            return status.st_ino, status.st_dev  # a file system of the host
        if not self._mounted and path.startswith(_OWN_ROOTS):
            return status.st_ino, status.st_dev
        inode = status.st_ino
        is_apart = stat.S_ISDIR(status.st_mode) and number != home.get("/", 0)
        if is_apart and bool(self._mounted) != bool(self._known.instead):  # convert between MFS's numbering and home's
            inode = mix_in_device(inode, number)
        return inode, self._known.instead or number or status.st_dev


def _decode_request(call: InterceptedCall) -> _StatRequest:
    """Decode the arguments of an intercepted call.  Raises OSError or ValueError."""
    words = call.words
    if call.number == FSTAT:
        return _StatRequest(call.integer(0), b"", _AT_EMPTY_PATH, words[1])
    if call.number in (STAT, LSTAT):
        return _StatRequest(
            _AT_FDCWD, read_path(call, words[0]), _AT_SYMLINK_NOFOLLOW if call.number == LSTAT else 0, words[1]
        )
    if call.number == NEWFSTATAT:
        return _StatRequest(call.integer(0), read_path(call, words[1]), call.integer(3), words[2])
    return _StatRequest(call.integer(0), read_path(call, words[1]), call.integer(2), words[4])
