"""One process at home that stands for all children that were born away: `kill %1` and a hangup are meant for them, too.

Nothing tells a deputy whether a signal was sent to it or to its process group.  So it gets a child in that group, which
has no memory or files of its own and never runs: we hold it stopped, and take out what it is sent.
"""

from __future__ import annotations

import contextlib
import os
import signal
import struct

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import Hollow
from migrated.deputy.remote_calls import order, reap_child
from migrated.images.codec import signal_number
from migrated.probe.relatives import STAND_IN
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_CLONE_VM, _PR_SET_NAME = 0x100, 15
_SCRATCH = 256
"""From the bottom of the deputy's stack, which it does not reach."""


class StandIn:
    """That of one deputy.  It ends with us.  Every method blocks for a millisecond."""

    def __init__(self, hollow: Hollow) -> None:
        """Raises OSError (its user may have no more processes), ProcessGone, TimeoutError."""
        self._hollow = hollow
        self._at = hollow.stack + _SCRATCH
        tracee = order(hollow.pid, hollow, lambda deputy: deputy.clone(_CLONE_VM))
        self._tracee: Tracee | None = tracee
        try:
            tracee.die_with_us()
            tracee.prepare(hollow.site)
            tracee.call(Call.CLOSE_RANGE, 0, 0xFFFF_FFFF, 0)
            tracee.write(self._at, STAND_IN.encode() + b"\0")
            tracee.call(Call.PRCTL, _PR_SET_NAME, self._at)
        except BaseException:
            self.close()
            raise

    def take_signals(self) -> list[bytes]:
        """The siginfo of each that it was sent since the last time.  Raises ProcessGone, once, after a SIGKILL."""
        if self._tracee is None:
            return []
        try:
            found = self._tracee.pending(shared=True)
            for info in found:
                self._tracee.write(self._at, struct.pack("=Q16x", 1 << signal_number(info) - 1))
                with contextlib.suppress(InjectedCallFailed):  # a SIGSTOP is gone as soon as it makes a call
                    self._tracee.call(Call.RT_SIGTIMEDWAIT, self._at, 0, self._at + 8, 8)
        except ProcessGone:
            self.close()
            raise
        return found

    def close(self) -> None:
        """End it, unnoticed by the deputy.  Idempotent; never raises."""
        tracee, self._tracee = self._tracee, None
        if tracee is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(tracee.tid, signal.SIGKILL)
            tracee.detach()
            reap_child(self._hollow.pid, self._hollow, tracee.tid)
