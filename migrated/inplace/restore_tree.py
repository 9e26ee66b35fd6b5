"""Restore a whole process tree in place: either all deputies become processes again, or none does.

Every process completes a step of InPlaceRestore before any starts the next. For a child that is a zombie on the host,
the deputy exits once its parent is able to wait for it.
"""

import contextlib
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from migrated.core.errors import InPlaceRestoreFailed, ProcessGone
from migrated.core.page_runs import Run, union
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.refusals import of_child
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.deputy.stops import BodyStop, match_stop_state
from migrated.inplace.address_space_diff import sharing_reasons
from migrated.inplace.restore_process import InPlaceRestore
from migrated.inplace.sessions import changed_groups, join_group_or_session, parent_reasons, session_reasons
from migrated.probe.maps import read_stat
from migrated.probe.status import state_of
from migrated.ptrace.process_state import ProcessRelations
from migrated.ptrace.tracee import Tracee
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

_EXIT_TIMEOUT_S = scaled(10.0)
_POLL_S = 0.001


class TreeRestore:
    """One restore in place of a process tree, made of one InPlaceRestore per PID, the root first."""

    def __init__(
        self,
        refills: dict[int, InPlaceRestore],
        ended: Mapping[int, tuple[Deputy, int]],
        kin: Mapping[int, ProcessRelations],
        ancestors: Mapping[int, int],
        stops: Mapping[int, BodyStop],
    ) -> None:
        """Collect the inputs, all keyed by PID.

        `ended`: deputy and wait status of each descendant that is a zombie on the host. `kin`: parent, group and
        session of each body. `ancestors`: for each child forked on the host, the original process whose descriptors its
        deputy inherited. `stops`: the job-control state of each live body.
        """
        self._ancestors = ancestors
        self._kin = kin
        self._stops = stops
        self._regrouped: list[int] = []
        self._restores = refills
        self._ended = dict(ended)
        self._root = next(iter(refills))
        self.in_flight: dict[int, int] = {}
        """The shim's descriptors for the files that are only in flight, by `OpenFile.fd`.  Set before `finish`."""
        self.is_kept_stopped = False
        """Set before the end of `finish` by one who will call `detach` later."""

    def plan(self) -> list[Reason]:
        """Return the reasons, for the user, why the restore is impossible; empty if it is possible.

        Does not change the processes. Raises ProcessGone.
        """
        reasons = []
        for pid, process in self._restores.items():
            reasons += [one if pid == self._root else of_child(pid, one, "child process") for one in process.plan()]
        self._regrouped = changed_groups(self._kin, [*self._restores, *self._ending()])
        originals = [pid for pid in self._restores if pid not in self._ancestors]
        reasons += parent_reasons(self._kin, originals, self._ended)
        reasons += [reason for pid in self._regrouped for reason in session_reasons(pid, self._kin[pid])]
        makes = Counter(entry for process in self._restores.values() for entry in process.new_event_fds())
        if any(count > 1 for count in makes.values()):
            reasons.append(WhyNotBack.SHARED_EVENTS())
        return reasons + sharing_reasons([process.layouts() for process in self._restores.values()])

    def _ending(self) -> list[int]:
        """Return the deputies that are still alive although their bodies have exited."""
        return [pid for pid in self._ended if pid in self._kin and state_of(pid) not in "ZX"]

    @property
    def other_programs(self) -> set[int]:
        """The PIDs whose bodies have started another program with execve(2); available after `plan`."""
        return {pid for pid, process in self._restores.items() if process.is_other_program}

    def begin(self, precopied: Mapping[int, Sequence[Run]] | None = None, inherited: Sequence[Run] = ()) -> None:
        """Call InPlaceRestore.begin for every process.  `precopied`: by PID."""
        for pid, process in self._restores.items():
            process.begin((precopied or {}).get(pid, ()), inherited if pid == self._root else ())

    def replaced(self, pid: int) -> list[Run]:
        """The ranges of a process that `begin` has unmapped or mapped anew."""
        return union(self._restores[pid].replaced)

    @property
    def held(self) -> dict[int, Tracee]:
        """The traced main threads by PID; available after `begin`."""
        return {pid: process.held for pid, process in self._restores.items()}

    @property
    def deputies(self) -> dict[int, Deputy]:
        """InPlaceRestore.deputy, by PID."""
        return {pid: process.deputy for pid, process in self._restores.items()}

    def write_pages(self, pid: int, address: int, data: bytes) -> None:
        """Write pages of the body into the process `pid`. Raises InPlaceRestoreFailed."""
        if pid not in self._restores:
            raise InPlaceRestoreFailed(self._root, f"process {pid} is not in its tree")
        self._restores[pid].write_pages(address, data)

    def put(self, fd: int, holders: Mapping[int, list[int]]) -> None:
        """Inject the shim's descriptor `fd` into the processes in `holders`, which maps PIDs to descriptor numbers.

        A child forked on the host gets it at the same numbers as the original process from which it descends.
        """
        for pid, process in self._restores.items():
            if numbers := holders.get(self._ancestors.get(pid, pid)):
                process.put(fd, numbers)

    def take_foreground(self, pid: int, number: int, group: int) -> None:
        """Call InPlaceRestore.take_foreground for the session leader `pid`."""
        if pid in self._restores:
            self._restores[pid].take_foreground(number, group)

    def finish(
        self, before_detach: Callable[[], None] = lambda: None, last_step: Callable[[], None] = lambda: None
    ) -> None:
        """Run the steps of InPlaceRestore.finish for every process, and let the tree run.

        `last_step` is called when nothing else can fail, so it need not be undone.  `before_detach` follows it.
        """
        for process in self._restores.values():
            process.restore()
        for process in self._restores.values():
            process.add_displaced_watches(self._restores, self.in_flight)
        self._join_groups()
        if self._ended:
            for pid, (deputy, status) in self._ended.items():
                _end(pid, deputy, status)
            for process in self._restores.values():
                process.forget_ended_children()
        for process in self._restores.values():
            process.complete()
        held = self.held
        try:
            for pid, process in self._restores.items():
                match_stop_state(process.threads, held.get(self._kin[pid].parent), self._stops[pid])
        except OSError as error:
            raise InPlaceRestoreFailed(self._root, str(error)) from error
        for process in self._restores.values():
            process.take_locks()
        for process in self._restores.values():
            process.restore_rights()
        last_step()
        # No process may run while a step can still fail, because the bodies resume after a failure.
        for process in self._restores.values():
            with contextlib.suppress(ProcessGone):  # it was killed; too late to abort the others
                process.end_deputy()
        before_detach()
        if not self.is_kept_stopped:
            self.detach()

    def detach(self) -> None:
        """Let the restored tree run."""
        for process in self._restores.values():
            process.detach()

    def detach_killed(self) -> bool:
        """Let go of the processes that have been killed, or their parents would not know.  False if none is left."""
        for pid, process in self._restores.items():
            if process.threads and state_of(pid) in "ZX":
                process.detach()
        return any(process.threads for process in self._restores.values())

    def _join_groups(self) -> None:
        """Move each process into its body's process group and session.

        That includes deputies about to exit: their parent may wait for them by group, and others may be in their group.
        """
        for pid in self._regrouped:
            try:
                if pid in self._restores:
                    join_group_or_session(self._restores[pid].held, self._kin[pid])
                else:
                    run_in_deputy(pid, self._ended[pid][0], partial(join_group_or_session, body=self._kin[pid]))
            except OSError as error:
                raise InPlaceRestoreFailed(pid, str(error)) from error

    def abort(self) -> None:
        """Turn every process back into a deputy.  Children come first, since they may share open files."""
        for process in reversed(self._restores.values()):
            process.abort()


def _end(pid: int, deputy: Deputy, status: int) -> None:
    """Make a deputy exit with the wait status of its body, and wait until it is a zombie or gone."""
    with contextlib.suppress(ProcessGone, ProcessLookupError):
        if read_stat(pid).state in "ZX":
            return
        os.kill(pid, signal.SIGCONT)  # its body may have been killed while it was stopped
        channel = DeputyChannel.open(pid, deputy)
        try:
            if os.WIFEXITED(status):
                channel.exit(os.WEXITSTATUS(status))
            else:
                channel.die(os.WTERMSIG(status) or signal.SIGKILL)
        finally:
            channel.close()
        deadline = time.monotonic() + _EXIT_TIMEOUT_S
        while read_stat(pid).state not in "ZX":
            if time.monotonic() > deadline:
                raise InPlaceRestoreFailed(pid, "it does not end")
            time.sleep(_POLL_S)
