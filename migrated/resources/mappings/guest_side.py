"""Keeps a guest from mapping the cache of sssd, which would cause a recall.  The client then uses sssd's socket."""

import errno
import mmap
import os

from migrated.core.name_services import SSSD_CACHES
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide


class GuestMappings(GuestSide):
    syscalls = (Call.MMAP,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._is_restored = False

    def at_barrier(self, arrival: Arrival) -> None:
        self._is_restored = True  # CRIU has the filter too

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._is_restored and shared_file(call).startswith(SSSD_CACHES):
            answer(listener, call, errno.ENODEV)
            return True
        return False


def shared_file(call: InterceptedCall) -> str:
    """The file that an mmap(2) is about to map shared, or ""."""
    if call.integer(3) & (mmap.MAP_SHARED | mmap.MAP_ANONYMOUS) != mmap.MAP_SHARED:
        return ""
    try:
        return os.readlink(f"/proc/{call.tid}/fd/{call.integer(4)}")
    except OSError:  # it has ended, or the descriptor is bad
        return ""
