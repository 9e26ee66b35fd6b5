"""stat(2) and its kin, for a guest that walks through directories: it goes on seeing the device numbers that it knows.

What comes over FUSE has one number at each place.  Whoever uses fts(3), as `rm -r` and `find`, gives up a tree in which
a directory has changed its number.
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
from migrated.relay.emulated_syscalls import ToldCalls, read_path

_AT_FDCWD, _AT_EMPTY_PATH, _AT_SYMLINK_NOFOLLOW = -100, 0x1000, 0x100
_STAT_BYTES, _STATX_BYTES, _STATX_INODE, _STATX_DEVICE = 144, 256, 32, 136
_OWN_ROOTS: Final = ("/proc", "/sys", "/dev")


class _Asked(NamedTuple):
    """A call in the terms of statx(2); `address`: where the answer is to go."""

    directory: int
    path: bytes
    flags: int
    address: int


class ToldDevices(ToldCalls):
    """For one guest."""

    def __init__(self) -> None:
        super().__init__()
        self._user = Credentials(0, 0)
        self._known: KnownDevices | None = None
        self._root = -1
        self._mounted = 0
        """The device of home's files where they come over FUSE, else 0."""

    def begin(self, known: KnownDevices, jail: Jail) -> None:
        """From now on.  Raises OSError."""
        spec = jail.spec
        self._user = Credentials(spec.uid, spec.gid, tuple(spec.groups))
        self._known = known
        self._root = os.open(f"/proc/{jail.init_pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._mounted = os.fstat(self._root).st_dev if spec.root == "mfs" else 0

    def known(self, jail: Jail) -> KnownDevices | None:
        """What the (stopped) guest must go on seeing elsewhere; None when it remembers no number."""
        if not (has_directory_open(jail.pids()) or compares_devices(jail.pids())):
            return None
        return self._known or KnownDevices({}, os.stat(f"/proc/{jail.init_pid}/root").st_dev)

    def close(self) -> None:
        """The guest has ended.  Idempotent."""
        if self._root >= 0:
            os.close(self._root)
            self._root = -1

    def take(self, listener: int, call: InterceptedCall) -> None:
        """See that it is answered."""
        if self._known is None:
            answer(listener, call, None)  # CRIU, which restores it
        else:
            super().take(listener, call)

    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        try:
            asked = _asked(call)
            fd = self._open(call, asked)
            try:
                return self._status(call, asked, fd)
            finally:
                os.close(fd)
        except (OSError, ValueError):
            return None

    def _open(self, call: InterceptedCall, asked: _Asked) -> int:
        """The file itself.  Raises OSError."""
        base = "cwd" if asked.directory == _AT_FDCWD else f"fd/{asked.directory}"
        place = f"/proc/{call.tid}/{base}"
        if not asked.path:
            if not asked.flags & _AT_EMPTY_PATH:
                raise FileNotFoundError
            return os.open(place, os.O_PATH | os.O_CLOEXEC)
        flags = os.O_PATH | os.O_CLOEXEC | (os.O_NOFOLLOW if asked.flags & _AT_SYMLINK_NOFOLLOW else 0)
        if flags & os.O_NOFOLLOW and b"/" not in asked.path and asked.path != b"..":
            directory = os.open(place, os.O_PATH | os.O_CLOEXEC)
            try:
                with acting_as(self._user):
                    return os.open(asked.path, flags, dir_fd=directory)
            finally:
                os.close(directory)
        path = asked.path if asked.path.startswith(b"/") else os.path.join(os.readlink(os.fsencode(place)), asked.path)
        with acting_as(self._user):
            return syscalls.open_in_root(self._root, path, flags)

    def _status(self, call: InterceptedCall, asked: _Asked, fd: int) -> tuple[int, bytes]:
        status = os.fstat(fd)
        inode, device = self._shown(status, os.readlink(f"/proc/self/fd/{fd}"))
        if call.number == STATX:
            flags = asked.flags & ~_AT_SYMLINK_NOFOLLOW
            written = bytearray(syscalls.raw_statx(fd, flags, call.words[3] & 0xFFFFFFFF, _STATX_BYTES))
            struct.pack_into("=Q", written, _STATX_INODE, inode)
            struct.pack_into("=II", written, _STATX_DEVICE, os.major(device), os.minor(device))
        else:
            written = bytearray(syscalls.raw_stat(fd, _STAT_BYTES))
            struct.pack_into("=QQ", written, 0, device, inode)
        return asked.address, bytes(written)

    def _shown(self, status: os.stat_result, path: str) -> tuple[int, int]:
        """Inode and device as the guest knows them."""
        assert self._known is not None
        home = self._known.home
        number = home.get(mount_point(path, home), 0)
        if self._mounted and status.st_dev != self._mounted:
            return status.st_ino, status.st_dev  # this machine's own
        if not self._mounted and path.startswith(_OWN_ROOTS):
            return status.st_ino, status.st_dev
        inode = status.st_ino
        is_apart = stat.S_ISDIR(status.st_mode) and number != home.get("/", 0)
        if is_apart and bool(self._mounted) != bool(self._known.instead):  # it is shown as the guest does not know it
            inode = mix_in_device(inode, number)
        return inode, self._known.instead or number or status.st_dev


def _asked(call: InterceptedCall) -> _Asked:
    """Raises OSError, ValueError."""
    words = call.words
    if call.number == FSTAT:
        return _Asked(call.integer(0), b"", _AT_EMPTY_PATH, words[1])
    if call.number in (STAT, LSTAT):
        return _Asked(
            _AT_FDCWD, read_path(call, words[0]), _AT_SYMLINK_NOFOLLOW if call.number == LSTAT else 0, words[1]
        )
    if call.number == NEWFSTATAT:
        return _Asked(call.integer(0), read_path(call, words[1]), call.integer(3), words[2])
    return _Asked(call.integer(0), read_path(call, words[1]), call.integer(2), words[4])
