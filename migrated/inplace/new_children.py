"""Create deputies for all children that a process tree has forked on the host, before a restore in place.

They are then restored like the other deputies. Until that succeeds the bodies remain the real processes; if it fails,
the new deputies are killed and reaped.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable, Mapping, Sequence

from migrated.core.errors import InPlaceRestoreFailed
from migrated.deputy.create import Deputy
from migrated.inplace.fork_deputy import fork_child_deputy, kill_child_deputy
from migrated.inplace.reserve_pids import ReservedPids
from migrated.ptrace.process_state import ProcessRelations


class NewChildren:
    """The deputies created for one restore in place. The caller must finish with `give_up` or `close`."""

    def __init__(self) -> None:
        self.deputies: dict[int, Deputy] = {}
        """The new deputies by PID, parents first."""
        self.ancestors: dict[int, int] = {}
        """PID of a new deputy -> PID of the original process whose pipes, sockets and terminals it has inherited."""
        self.groups: dict[int, int] = {}
        self._parents: dict[int, Deputy] = {}
        self._pidfds: dict[int, int] = {}

    def create_deputies(
        self, pids: Iterable[int], kin: Mapping[int, ProcessRelations], originals: Mapping[int, Deputy]
    ) -> None:
        """Create the deputies of `pids`, in a few milliseconds each. Raises InPlaceRestoreFailed, ProcessGone."""
        waiting = sorted(pids)
        with contextlib.closing(ReservedPids(waiting)) as held:
            while waiting:
                deputies = {**originals, **self.deputies}
                pid = next((pid for pid in waiting if pid in kin and kin[pid].parent in deputies), None)
                if pid is None:
                    raise InPlaceRestoreFailed(waiting[0], f"the parent of process {waiting[0]} has ended")
                waiting.remove(pid)
                held.release(pid)
                try:
                    self._create_one(pid, kin, deputies[kin[pid].parent])
                except (OSError, TimeoutError) as error:
                    raise InPlaceRestoreFailed(pid, str(error)) from error

    def send(self, signals: Sequence[int], group: int) -> None:
        """Send the new deputies in process group `group` the `signals` that the group got before they existed."""
        for pid in (pid for pid in self.deputies if self.groups[pid] == group):
            for signo in signals:
                with contextlib.suppress(ProcessLookupError):
                    signal.pidfd_send_signal(self._pidfds[pid], signo)

    def give_up(self) -> None:
        """Kill and reap the new deputies. Their parents must be running as deputies. Blocks briefly."""
        for pid in reversed(self._pidfds):
            kill_child_deputy(self._parents[pid], self.deputies[pid], self._pidfds[pid])
        self.close()

    def close(self) -> None:
        """Close the pidfds and leave the processes alive. Idempotent."""
        while self._pidfds:
            os.close(self._pidfds.popitem()[1])

    def _create_one(self, pid: int, kin: Mapping[int, ProcessRelations], parent: Deputy) -> None:
        body = kin[pid]
        self.deputies[pid] = fork_child_deputy(parent, pid, body)
        self._parents[pid], self._pidfds[pid] = parent, os.pidfd_open(pid)
        self.ancestors[pid] = self.ancestors.get(parent.pid, parent.pid)
        self.groups[pid] = body.group
        if body.group not in kin and body.group != os.getpgid(pid):
            raise InPlaceRestoreFailed(pid, f"its child process {pid} is in a group whose founder has ended")
