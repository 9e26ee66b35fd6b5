"""Lets a placed job fork until it has used the PIDs that are kept free for it at home.

A child with any other PID might be unable to come home, so the job is recalled before that.
"""

from __future__ import annotations

from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.guest.recall_causes import possible_recall
from migrated.jail.standing.syscalls import placed_entry_for
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide

_FORK: Final = 57


class ForkCount(GuestSide):
    """For a job whose filter intercepts forks, and that may make `allowed` of them."""

    syscalls = (Call.CLONE, _FORK, Call.VFORK)

    def __init__(self, guest: Guest, arrival: Arrival, allowed: int) -> None:
        super().__init__(guest, arrival)
        self._allowed = self._left = allowed

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if possible_recall(call, placed_entry_for) is not None:  # for its flags
            return False
        if self._left:
            self._left -= 1
            answer(listener, call, None)
        else:
            self._left = self._allowed  # if the recall fails, the next attempt need not follow at once
            self.guest.recall(listener, call, Cause.PRECAUTION, f"start more than {self._allowed} child processes")
        return True
