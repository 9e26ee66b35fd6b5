"""Why the last move of a process has failed, and when the balancer may try again.  Pure.

A move that fails in the dump or the restore has frozen the process for nothing, and usually would again.

A guest must remain able to leave, so it only gets a pause, which doubles each time.
"""

import math
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final

from balancer.reasons import NotMoved
from migrated.core.reasons.staying import TRANSIENT
from migrated.core.refusals import listed
from omprotocol.reason import Reason

LONGEST_PAUSE_S: Final = 3600.0
_TRIES: Final = {"criu-failed": 1, "dump-failed": 1, "guest-failed": 2, "timeout": 2, "internal": 2}
"""By error code: the number of failures after which the cause counts as permanent.

A restore may fail because of the target.
"""


@dataclass(frozen=True)
class _Failure:
    program: Hashable
    reason: str
    until_s: float
    count: int


class FailedMoves:
    """The last failed move of each local process. `pause_s` is the delay after a transient failure."""

    def __init__(self, pause_s: float) -> None:
        self._pause_s = pause_s
        self._known: dict[int, _Failure] = {}

    def note(self, pid: int, program: Hashable, reason: str, code: str, now: float, *, is_guest: bool) -> None:
        """Record a failed move. A guest must be able to leave, so it is never given up on: its delay doubles."""
        count = self._known[pid].count if pid in self._known else 0
        tries = _TRIES.get(code) if program is not None else None
        pause_s = self._pause_s
        if tries is not None and not any(cause.code in TRANSIENT for cause in _causes(reason)):
            count += 1
            if count >= tries:
                pause_s = min(pause_s * 2 ** min(count, 16), LONGEST_PAUSE_S) if is_guest else math.inf
        self._known[pid] = _Failure(program, reason, now + pause_s, count)

    def veto(self, pid: int, now: float) -> str:
        """Why the balancer does not try to move this process now; "" when it may."""
        failure = self._known.get(pid)
        if failure is None or now >= failure.until_s:
            return ""
        return _told(failure, "and is not tried again" if failure.until_s == math.inf else "a moment ago")

    def earlier(self, pid: int, now: float) -> str:
        """The failure whose pause is over; "" if there is none, or the process has moved since."""
        failure = self._known.get(pid)
        return "" if failure is None or now < failure.until_s else _told(failure, "earlier")

    def has_moved(self, pid: int) -> None:
        """Forget the failures of a process, since a move of it has succeeded."""
        self._known.pop(pid, None)

    def forget_changed(self, program_of: Callable[[int], Hashable | None]) -> None:
        """Forget the processes that have ended, for which `program_of` gives None, or that run another program."""
        self._known = {pid: one for pid, one in self._known.items() if program_of(pid) == one.program}


def _told(failure: _Failure, when: str) -> Reason:
    why = NotMoved.MOVE_FAILED(when=when, error=str(failure.reason).rstrip("."))
    return Reason(why, why.code, why.details, advice=listed(_causes(failure.reason)).advice or why.advice)


def _causes(reason: str) -> list[Reason]:
    return [reason] if isinstance(reason, Reason) else []
