"""Emulates fstatfs(2) so that home's files report the type, id and flags of their mount at home instead of FUSE's.

Programs act on the type: `tail -F` gives up on a file that it considers remote.  Home sends the type names; the magic
numbers are from linux/magic.h.
"""

import contextlib
import ctypes
import os
import struct
from collections.abc import Mapping
from typing import Final

from migrated.core.devices import mount_point
from migrated.core.x86 import WORD
from migrated.linux.disks.file_systems import file_system_named
from migrated.linux.libc import libc
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.mounts import kinds_of_mounts
from migrated.relay.emulated_syscalls import EmulatedSyscalls

_FUSE: Final = 0x65735546
_STATFS_BYTES, _ID_AT, _FLAGS_AT, _ST_VALID = 120, 56, 80, 0x20


def mount_facts() -> dict[str, tuple[int, int]]:
    """At home: the id and flags of each local mount.  Those below another kind are left out, as its server may hang."""
    kinds, facts = kinds_of_mounts(os.getpid()), {}
    others = dict.fromkeys(point for point, kind in kinds.items() if not file_system_named(kind).is_local)
    for point in kinds:
        if not mount_point(point, others):
            with contextlib.suppress(OSError):  # it has been unmounted
                found = os.statvfs(point)
                facts[point] = found.f_fsid, found.f_flag
    return facts


class FstatfsEmulator(EmulatedSyscalls):
    """Answers fstatfs(2) for one guest.  `kinds` and `facts`: the type and the `mount_facts` of home's mounts."""

    def __init__(self) -> None:
        super().__init__()
        self.kinds: Mapping[str, str] = {}
        self.facts: Mapping[str, tuple[int, int]] = {}

    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        try:
            fd = os.open(f"/proc/{call.tid}/fd/{call.integer(0)}", os.O_PATH | os.O_CLOEXEC)
        except OSError:
            return None
        try:
            buffer = ctypes.create_string_buffer(_STATFS_BYTES)
            path = os.readlink(f"/proc/self/fd/{fd}")
            magic = file_system_named(self.kinds.get(point := mount_point(path, self.kinds), "")).magic
            if not magic or libc.fstatfs(fd, buffer) or struct.unpack_from("=q", buffer)[0] != _FUSE:
                return None
        finally:
            os.close(fd)
        struct.pack_into("=q", buffer, 0, magic)
        if point in self.facts:
            struct.pack_into("=Q", buffer, _ID_AT, self.facts[point][0] & WORD)
            struct.pack_into("=Q", buffer, _FLAGS_AT, self.facts[point][1] & WORD | _ST_VALID)
        return call.words[1], buffer.raw
