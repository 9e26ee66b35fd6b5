"""Recalls a tree before one of its launchers starts another process.

The balancer moves the shell of a pipeline only to keep the stages together, and names it in `Hints.launchers`.  It has
not weighed the shell's later commands.
"""

import contextlib

from migrated.core.fork_rules import CLONE_THREAD, FORKS
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import own_id, read_status
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.resource import Resource


class GuestLaunchers(GuestSide):
    syscalls = FORKS

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._launchers: tuple[int, ...] = ()
        """Empty while CRIU forks the tree."""

    def at_barrier(self, arrival: Arrival) -> None:
        self._launchers = self.guest.spec.hints.launchers

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._launchers or fork_flags(call) & CLONE_THREAD:
            return False
        status = read_status(call.tid)
        if own_id(status, "NStgid") not in self._launchers:
            return False
        self.guest.recall(listener, call, Cause.NEXT_COMMAND, status["Name"])
        return True


def fork_flags(call: InterceptedCall) -> int:
    """The flags of a clone(2) or clone3(2); 0 for the other FORKS."""
    flags = call.words[0] if call.number == Call.CLONE else 0
    if call.number == Call.CLONE3:
        with contextlib.suppress(OSError, OverflowError):  # the kernel reports the bad address, at home
            flags = int.from_bytes(read_memory(call.tid, call.words[0], 8), "little")  # the first field of clone_args
    return flags


LAUNCHERS = Resource("launchers", guest=GuestLaunchers)
