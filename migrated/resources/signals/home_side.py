"""Sends a body's signals to processes at home, by making its deputy call kill(2).

The signal thus has the right sender, and the kernel checks it against the deputy's credentials.  A host can therefore
do no more than the process could have done at home.  A body that has dropped privileges while away may do less.
"""

import contextlib
import errno
import os
from collections.abc import Iterable

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.probe.maps import read_status
from migrated.probe.status import read_facts
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide
from migrated.resources.signals.messages import SendSignal, SignalResult
from migrated.wire.messages import Message
from omprotocol.errors import MosixError

_SIGNALS_MAX = 64
_SIGINFO_BYTES = 128
_WAITING_MAX = 1024
_ALL_PROCESSES, _INIT = -1, 1


class HomeSignals(HomeSide):
    """Makes the deputies send the signals."""

    handles = (SendSignal,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._waiting: list[tuple[SendSignal, Session]] = []

    def handle(self, message: Message, session: Session) -> None:
        """Have a deputy send the requested signal, and report the result to the host.  Blocks for a millisecond.

        Until there are deputies, the request waits for `resume`.
        """
        assert isinstance(message, SendSignal)
        if not self.home.deputies:
            if len(self._waiting) < _WAITING_MAX:
                self._waiting.append((message, session))
            return
        try:
            error = self._send(message)
        except (OSError, MosixError, TimeoutError) as failure:
            error = getattr(failure, "errno", None) or errno.EPERM  # the deputy is being traced, or has ended
        session.link.post(SignalResult(message.number, error))

    def resume(self) -> None:
        waiting, self._waiting = self._waiting, []
        for message, session in waiting:
            self.handle(message, session)

    def _send(self, sent: SendSignal) -> int:
        if not 0 <= sent.signo <= _SIGNALS_MAX or len(sent.info) not in (0, _SIGINFO_BYTES) or not sent.target:
            return errno.EINVAL
        if abs(sent.target) in self.home.remote_pids:
            return errno.ESRCH  # an ended child or a group created on the host; here the ID is another process's
        deputies = self.home.all_deputies
        deputy = deputies.get(sent.sender) or next(iter(deputies.values()))
        targets = [sent.target] if sent.target > 0 else _group_members(sent.target, {*deputies, os.getpid(), _INIT})
        allowed = [pid for pid in targets if may_signal(sent.uids, _uids(deputy.pid), _uids(pid))]

        def send(tracee: Tracee) -> set[int]:
            if sent.info:
                tracee.write(deputy.stack, sent.info)
            return {_send_one(tracee, deputy, sent, pid) for pid in allowed}

        results = run_in_deputy(deputy.pid, deputy, send) if allowed else set()
        if len(allowed) < len(targets):
            results.add(errno.EPERM)
        return next((code for code in (0, errno.EPERM, *results) if code in results), errno.ESRCH)


def _send_one(tracee: Tracee, deputy: Deputy, sent: SendSignal, pid: int) -> int:
    try:
        if sent.info:
            tracee.call(Call.RT_SIGQUEUEINFO, pid, sent.signo, deputy.stack)
        else:
            tracee.call(Call.KILL, pid, sent.signo)
    except OSError as error:
        return error.errno or errno.EPERM
    return 0


def may_signal(sender: tuple[int, ...], original: tuple[int, ...], target: tuple[int, ...]) -> bool:
    """Whether the body's user IDs, `sender`, permit a signal that the kernel will check only against `original`.

    Each tuple holds the real, effective and saved user ID; `sender` needs only the first two.  `target` is empty for a
    process that is gone.  See kill(2).
    """
    if not target or sender[:2] == original[:2] or not sender[1]:
        return True
    return bool({*sender[:2]} & {target[0], target[2]})


def _uids(pid: int) -> tuple[int, ...]:
    try:
        return tuple(map(int, read_status(pid)["Uid"].split()[:3]))
    except ProcessGone:
        return ()


def _group_members(target: int, excluded: Iterable[int]) -> list[int]:
    """The PIDs at home in the process group -`target`, or all PIDs for -1, without those in `excluded`."""
    found = []
    for pid in {int(name) for name in os.listdir("/proc") if name.isdigit()} - {*excluded}:
        with contextlib.suppress(ProcessGone):
            if target == _ALL_PROCESSES or read_facts(pid).pgid == -target:
                found.append(pid)
    return found
