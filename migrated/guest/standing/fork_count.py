"""Lets a placed job start children and threads until it has used the PIDs that are kept free for it at home.

One with any other PID might be unable to come home, so the job is recalled before that.
"""

from __future__ import annotations

from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.guest.recall_causes import possible_recall
from migrated.jail.standing.syscalls import entries_of
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide

_FORK: Final = 57


class ForkCount(GuestSide):
    """For a job whose filter intercepts forks and new threads, and that may make `allowed` of them.

    Unless it `may_fork`, they must all be threads.
    """

    syscalls = (Call.CLONE, _FORK, Call.VFORK)

    def __init__(self, guest: Guest, arrival: Arrival, allowed: int, *, may_fork: bool) -> None:
        super().__init__(guest, arrival)
        self._allowed = self._left = allowed
        self._entry_for = entries_of(may_fork=may_fork)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if possible_recall(call, self._entry_for) is not None:
            return False
        if self._left:
            self._left -= 1
            answer(listener, call, None)
        else:
            self._left = self._allowed  # if the recall fails, the next attempt need not follow at once
            action = f"start more than {self._allowed} child processes or threads"
            self.guest.recall(listener, call, Cause.PRECAUTION, action)
        return True
