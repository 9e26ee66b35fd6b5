"""Recalls a tree before a fork after which its return would copy much memory.

A restore in place gives each process its own copy of the pages that it has shared since a fork.  So a pool with a large
table forks its workers at home, where they share it.  They can then leave one by one (`migrated.memory.sharing`).
"""

import contextlib
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.fork_rules import FORKS
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.memory.sharing import anonymous_bytes
from migrated.policies.launchers import fork_flags
from migrated.probe.forked_memory import read_forked_memory
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.resource import Resource

_CLONE_VM: Final = 0x100
_COPIES_BYTES: Final = 256 << 20
_SMALL_BYTES: Final = 16 << 20
"""The fork of a smaller process, such as a shell, is not worth a walk of the tree's page tables."""


class GuestLargeForks(GuestSide):
    syscalls = FORKS

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._is_watching = False

    def at_barrier(self, arrival: Arrival) -> None:
        self._is_watching = True  # the earlier forks are CRIU's

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        shares_all = call.number == Call.VFORK or fork_flags(call) & _CLONE_VM
        if not self._is_watching or shares_all or not self._would_copy_much(call.tid):
            return False
        self.guest.recall(listener, call, Cause.PRECAUTION, "share much memory with a child")
        return True

    def _would_copy_much(self, tid: int) -> bool:
        copies_bytes = anonymous_bytes(tid)
        if _SMALL_BYTES < copies_bytes <= _COPIES_BYTES:
            with contextlib.suppress(ProcessGone):  # a child has just ended; the next fork is examined again
                forked = read_forked_memory([pid for pid in self.guest.jail.pids() if anonymous_bytes(pid)])
                copies_bytes += forked.unshared_bytes - forked.used_bytes
        return copies_bytes > _COPIES_BYTES


LARGE_FORKS = Resource("large_forks", guest=GuestLargeForks)
