"""Tracks a guest's descendants on the host, and reports their stops and exits to home, which keeps their deputies."""

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Mapping

import msgspec

from migrated.core.errors import ProcessGone
from migrated.jail.interface import TreeJail
from migrated.linux.procfs import innermost_id, read_stat_line
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.maps import read_status
from migrated.probe.status import state_of
from migrated.wire.messages import REMOTE_CHILDREN, ChildForked, DescendantGone, DescendantStopped, Message, Signal
from omprotocol import linux_calls

_FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC
_POLL_S = 0.1
_NEW_CHILD_POLL_S = 0.001
"""The minimum time between two checks for new children, however many messages the tree causes."""
_NEW_CHILDREN_MAX = 64
"""Bounds the cost of a usage report."""


class GuestDescendants:
    """The descendants that have deputies, by PID in the jail."""

    def __init__(self) -> None:
        self._pidfds: dict[int, int] = {}
        self._reported_stopped: dict[int, bool] = {}
        self._jail: TreeJail | None = None
        self._body = 0
        self._check_at_s: float | None = 0.0
        self._expects_child = False
        self.host_pids: dict[int, int] = {}
        """Their PIDs on this machine."""

    def take(self, jail: TreeJail, members: Iterable[int], host_pids: Mapping[int, int]) -> None:
        """Start tracking `members`, which wait at the post-restore barrier."""
        self._jail, self._body = jail, host_pids[jail.spec.pid]
        for pid in host_pids.keys() & members:
            self.add(pid, host_pids[pid])
        self._reported_stopped.clear()

    def add(self, pid: int, host_pid: int) -> bool:
        """Start tracking a descendant that runs.  Returns False if it has been reaped."""
        try:
            self._pidfds[pid] = linux_calls.pidfd_open(host_pid)
        except OSError:
            return False
        self.host_pids[pid], self._reported_stopped[pid] = host_pid, False
        return True

    @contextlib.contextmanager
    def expecting_child(self) -> Iterator[None]:
        """Within the block, a process that has not been added yet is not reported as one without a deputy."""
        self._expects_child = True
        try:
            yield
        finally:
            self._expects_child = False

    def has_executed(self, pid: int) -> bool:
        """Whether this descendant has called execve(2).  Raises OSError if it has ended."""
        return pid in self.host_pids and not read_stat_line(self.host_pids[pid]).flags & _FORKED_WITHOUT_EXEC

    def gone_reports(self) -> list[DescendantGone]:
        """One message for each descendant that has been reaped since the last call."""
        gone = [pid for pid, pidfd in self._pidfds.items() if _is_gone(pidfd)]
        for pid in gone:
            assert self._jail is not None
            os.close(self._pidfds.pop(pid))
            del self.host_pids[pid]
            self._reported_stopped.pop(pid, None)
            self._jail.spec.start_ticks.pop(pid, None)
        return [DescendantGone(pid=pid) for pid in gone]

    async def watch(self, post: Callable[[Message], None], idle: IdleWatch) -> None:
        """Until cancelled, report each descendant that stops, continues or is reaped, and one without a deputy."""
        while True:
            for message in (*self.gone_reports(), *self.new_child_reports()):
                post(message)
            for pid, host_pid in list(self.host_pids.items()):  # `post` may call `gone_reports`
                stopped = state_of(host_pid) == "T"
                if self._reported_stopped.get(pid) != stopped:
                    self._reported_stopped[pid] = stopped
                    post(DescendantStopped(pid=pid, stopped=stopped))
            await idle.next_poll(_POLL_S)

    def new_child_reports(self) -> list[ChildForked]:
        """One ChildForked message when a process without a deputy is first found; otherwise nothing."""
        if self._check_at_s is None or self._expects_child or time.monotonic() < self._check_at_s:
            return []
        self._check_at_s = None if self._new_children() else time.monotonic() + _NEW_CHILD_POLL_S
        return [ChildForked()] if self._check_at_s is None else []

    def addressed(self, message: Signal) -> list[Signal]:
        """The signals to deliver for `message`: normally just that one.

        A signal for REMOTE_CHILDREN becomes one for each child that has no deputy and is in the root's process group.
        """
        if message.pid != REMOTE_CHILDREN or self._jail is None:
            return [message]
        meant = []
        for host_pid in self._new_children():
            with contextlib.suppress(ProcessGone):
                status = read_status(host_pid)
                if int(status["NSpgid"].split()[-1]) == self._jail.spec.pgid:
                    meant.append(msgspec.structs.replace(message, pid=int(status["NSpid"].split()[-1])))
        return meant

    def with_new_children(self) -> dict[int, int]:
        """Like `host_pids`, with up to _NEW_CHILDREN_MAX of the descendants that have no deputies."""
        found = dict(self.host_pids)
        for host_pid in sorted(self._new_children())[:_NEW_CHILDREN_MAX]:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                found[innermost_id(host_pid)] = host_pid
        return found

    def _new_children(self) -> set[int]:
        return set(self._jail.pids() if self._jail is not None else ()) - {self._body, *self.host_pids.values()}

    def continues_job(self, message: Signal) -> bool:
        """Take note of a signal that is about to be delivered, and return whether it continues a whole job."""
        if message.signo == signal.SIGCONT:
            self._reported_stopped.clear()  # home assumes that all of them run until told otherwise
        return message.group and message.signo == signal.SIGCONT

    def close(self) -> None:
        """Close the pidfds."""
        for pidfd in self._pidfds.values():
            os.close(pidfd)
        self._pidfds.clear()


def _is_gone(pidfd: int) -> bool:
    try:
        linux_calls.pidfd_send_signal(pidfd, 0)
    except ProcessLookupError:
        return True
    return False
