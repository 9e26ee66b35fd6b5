"""The proxy child: one process at home that receives group signals for all children that have no deputy.

`kill %1` or a hangup must reach those children too, but a deputy cannot tell whether a signal was sent to it or to its
process group. It therefore gets a child in the same group, with no memory or files of its own. The child never runs:
the shim keeps it stopped with ptrace and dequeues its signals.
"""

import contextlib
import os
import signal
import struct

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy, start_copy_of_deputy
from migrated.deputy.remote_calls import hurried, reap_child, run_in_deputy
from migrated.images.processes import signal_number
from migrated.probe.relatives import PROXY_CHILD_NAME
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_CLONE_VM, _PR_SET_NAME = 0x100, 15
_SCRATCH = 256
"""Offset of scratch memory in the deputy's stack page, below anything that the stack uses."""


class ProxyChild:
    """The proxy child of one deputy. It dies with the shim. Every method blocks for about a millisecond."""

    def __init__(self, record: Deputy) -> None:
        """Fork the child from the deputy. Raises OSError (process limit reached), ProcessGone, TimeoutError."""
        self._deputy = record
        self._scratch = record.stack + _SCRATCH
        with hurried(record.pid):
            tracee = run_in_deputy(record.pid, record, lambda deputy: deputy.clone(_CLONE_VM))
        self._tracee: Tracee | None = tracee
        try:
            tracee.die_with_us()
            tracee.prepare(record.site)
            tracee.call(Call.CLOSE_RANGE, 0, 0xFFFF_FFFF, 0)
            tracee.write(self._scratch, PROXY_CHILD_NAME.encode() + b"\0")
            tracee.call(Call.PRCTL, _PR_SET_NAME, self._scratch)
            os.setpriority(os.PRIO_PROCESS, tracee.tid, os.getpriority(os.PRIO_PROCESS, record.pid))
        except BaseException:
            self.close()
            raise

    def take_signals(self) -> list[bytes]:
        """Dequeue the child's pending signals and return their siginfo. Raises ProcessGone, once, after a SIGKILL."""
        if self._tracee is None:
            return []
        try:
            found = self._tracee.pending(shared=True)
            for info in found:
                self._tracee.write(self._scratch, struct.pack("=Q16x", 1 << signal_number(info) - 1))
                with contextlib.suppress(InjectedCallFailed):  # any injected call consumes a pending SIGSTOP
                    self._tracee.call(Call.RT_SIGTIMEDWAIT, self._scratch, 0, self._scratch + 8, 8)
        except ProcessGone:
            self.close()
            raise
        return found

    def become_deputy(self) -> Deputy:
        """Its parent has been killed: start the deputy's code in it.  It has no descriptors but a deputy's own.

        Raises ProcessGone if it was killed too, OSError, TimeoutError.
        """
        assert self._tracee is not None
        record = start_copy_of_deputy(self._tracee, self._deputy)
        self._tracee = None
        return record

    def close(self) -> None:
        """Kill and reap the child without a signal to the deputy. Idempotent; never raises."""
        tracee, self._tracee = self._tracee, None
        if tracee is not None:
            with hurried(tracee.tid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(tracee.tid, signal.SIGKILL)
                tracee.detach()
            reap_child(self._deputy.pid, self._deputy, tracee.tid)
