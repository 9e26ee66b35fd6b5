"""The children that a family has got while away, when it must come home in place: each gets a deputy first.

From then on they are refilled like the others.  Until that has succeeded their bodies are the processes, and these
deputies are ended without a trace when it does not.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable, Mapping, Sequence

from migrated.core.errors import RefillFailed
from migrated.deputy.create import Hollow
from migrated.inplace.fork_deputy import bear, end
from migrated.inplace.reserve_pids import HeldPids
from migrated.ptrace.process_state import Kin


class Newborns:
    """Those of one homecoming; `give_up` or `close` must follow."""

    def __init__(self) -> None:
        self.hollows: dict[int, Hollow] = {}
        """Their deputies by PID, parents first."""
        self.ancestors: dict[int, int] = {}
        """By PID, the original whose pipes, sockets and terminals each has inherited."""
        self.groups: dict[int, int] = {}
        self._parents: dict[int, Hollow] = {}
        self._pidfds: dict[int, int] = {}

    def bear(self, pids: Iterable[int], kin: Mapping[int, Kin], originals: Mapping[int, Hollow]) -> None:
        """Make the deputies of `pids`.  Blocks some ms for each.  Raises RefillFailed, ProcessGone."""
        waiting = sorted(pids)
        with contextlib.closing(HeldPids(waiting)) as held:
            while waiting:
                deputies = {**originals, **self.hollows}
                pid = next((pid for pid in waiting if pid in kin and kin[pid].parent in deputies), None)
                if pid is None:
                    raise RefillFailed(waiting[0], f"the parent of process {waiting[0]} has ended")
                waiting.remove(pid)
                held.release(pid)
                try:
                    self._bear(pid, kin, deputies[kin[pid].parent])
                except (OSError, TimeoutError) as error:
                    raise RefillFailed(pid, str(error)) from error

    def send(self, signals: Sequence[int], group: int) -> None:
        """These were sent to the process group `group` before they were there."""
        for pid in (pid for pid in self.hollows if self.groups[pid] == group):
            for signo in signals:
                with contextlib.suppress(ProcessLookupError):
                    signal.pidfd_send_signal(self._pidfds[pid], signo)

    def give_up(self) -> None:
        """End them; their parents are deputies again.  Blocks for a moment."""
        for pid in reversed(self._pidfds):
            end(self._parents[pid], self.hollows[pid], self._pidfds[pid])
        self.close()

    def close(self) -> None:
        """Let go of them.  Idempotent."""
        while self._pidfds:
            os.close(self._pidfds.popitem()[1])

    def _bear(self, pid: int, kin: Mapping[int, Kin], parent: Hollow) -> None:
        body = kin[pid]
        self.hollows[pid] = bear(parent, pid, body)
        self._parents[pid], self._pidfds[pid] = parent, os.pidfd_open(pid)
        self.ancestors[pid] = self.ancestors.get(parent.pid, parent.pid)
        self.groups[pid] = body.group
        if body.group not in kin and body.group != os.getpgid(pid):
            raise RefillFailed(pid, f"its child process {pid} is in a group whose founder has ended")
