"""Intercepted calls that need nothing of home, such as those that turn out not to use something dormant.

They are slow, and a signal can make them fail with EINTR.  If either matters, the tree is recalled as a precaution.
"""

import contextlib
import math
import signal
from collections.abc import Mapping
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.linux.clock import now
from migrated.probe.maps import read_status
from migrated.probe.status import read_profile

_CALLS_MAX, _PERIOD_S = 5000, 10.0
"""How many such calls a tree may make in one period.  They take about a tenth of it."""
_PRECAUTION_S: Final = 5.0
"""If the tree is still here so long after the precaution, that has failed, and further calls do not wait for it."""
_HARMLESS_SIGNALS: Final = sum(
    1 << signo - 1
    for signo in (signal.SIGINT, signal.SIGILL, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV, 32, 33)
)
"""Ctrl-C, which every interpreter catches; faults, which interrupt no call; and glibc's own, which have SA_RESTART."""


def catches_signals(status: Mapping[str, str]) -> bool:
    """Whether a handler can interrupt the calls of the process that has these fields in /proc/PID/status."""
    return bool(int(status["SigCgt"], 16) & ~_HARMLESS_SIGNALS)


def may_abandon_read(pid: int) -> bool:
    """Whether any handler, even that of Ctrl-C, can make the process give up a read.  False if it has ended."""
    if read_profile(pid).repeats_reads:
        return False
    with contextlib.suppress(ProcessGone):
        status = read_status(pid)
        return catches_signals(status) or bool(int(status["SigCgt"], 16) >> signal.SIGINT - 1 & 1)
    return False


class NeedlessCalls:
    """Counts them for one guest."""

    def __init__(self) -> None:
        self._calls, self._period_ends_s, self._precaution_ends_s = 0, 0.0, math.inf
        self.is_counting = False
        """Set it once the body runs.  The last calls of CRIU's restore are made in the tree, and must not wait."""

    def needs_precaution(self, status: Mapping[str, str] | None = None) -> bool:
        """Count a call.  `status`: the caller's fields in /proc/TID/status, unless it repeats an interrupted call."""
        if not self.is_counting:
            return False
        if now() > self._period_ends_s:
            self._calls, self._period_ends_s = 0, now() + _PERIOD_S
        self._calls += 1
        if self._calls <= _CALLS_MAX and not (status and catches_signals(status)):
            return False
        self._precaution_ends_s = min(self._precaution_ends_s, now() + _PRECAUTION_S)
        return now() < self._precaution_ends_s
