"""Lets a placed job start threads until it has used the ids that are kept free for it at home, and a few children.

A thread with any other id might be unable to come home.  Each child costs the placer a deputy, which takes longer than
the fork would at home.
"""

from collections import Counter
from functools import partial
from typing import Final

from migrated.core.fork_rules import CLONE_THREAD, FORKS
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.guest.recall_causes import possible_recall
from migrated.jail.standing.syscalls import entries_of
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide

_THREADS: Final = "threads"


class ForkCount(GuestSide):
    """For a job whose filter intercepts forks and new threads.  With `children`, GuestForks must follow it."""

    syscalls = FORKS

    def __init__(self, guest: Guest, arrival: Arrival, *, threads: int, children: int) -> None:
        super().__init__(guest, arrival)
        self._allowed = {_THREADS: threads, "child processes": children}
        self._started: Counter[str] = Counter()
        self._may_fork = children > 0

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if possible_recall(call, entries_of(may_fork=self._may_fork)) is not None:
            return False
        what = _THREADS if call.number == Call.CLONE and call.words[0] & CLONE_THREAD else "child processes"
        self._started[what] += 1
        if self._started[what] > self._allowed[what]:
            action = f"start more than {self._allowed[what]} {what}"
            count_anew = partial(self._started.pop, what, 0)  # after a failed recall, the next need not follow at once
            self.guest.recall(listener, call, Cause.PRECAUTION, action, on_allowed=count_anew)
        elif self._may_fork:
            return False
        else:
            answer(listener, call, None)
        return True
