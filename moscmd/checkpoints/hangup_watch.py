"""Turns a hangup into a request to save a job of `mosrun --checkpoint`.

The job ignores SIGHUP.  A small child of the saver stays in the process group of `mosrun`, and so gets the signal too.
It stops the job at once, because a write to the closed terminal would fail, and sends SIGHUP on to the saver.
"""

import contextlib
import os
import select
import signal
from pathlib import Path

from omprotocol.proc_stat import ProcStat

_WATCHED = {signal.SIGHUP, signal.SIGCONT}
_AGAIN_MS = 50


class HangupWatch:
    """The saver's handle on that child, which ends with the saver.

    Create it with all signals blocked, and before leaving the session.  `unneeded`: descriptors that the child closes.
    """

    def __init__(self, job: int, unneeded: list[int], *, leads_session: bool) -> None:
        self._job, saver = job, os.getpid()
        lifeline, self._lifeline = os.pipe()
        self._pid = os.fork()
        if not self._pid:
            try:
                for fd in (self._lifeline, *unneeded):
                    os.close(fd)
                _watch(job, saver, lifeline, leads_session=leads_session)
            finally:
                os._exit(0)
        os.close(lifeline)

    def let_job_run(self) -> None:
        """End the watch, and continue the job."""
        os.close(self._lifeline)
        with contextlib.suppress(ChildProcessError):  # SIGCHLD is ignored: the kernel has reaped it
            os.waitpid(self._pid, 0)
        _signal_tree(self._job, signal.SIGCONT)


def signal_pipe(signals: set[signal.Signals]) -> int:
    """Return a descriptor from which the number of each of these signals can be read when it arrives."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer)
    for signo in signals:
        signal.signal(signo, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
    return reader


def _watch(job: int, saver: int, lifeline: int, *, leads_session: bool) -> None:
    events, terminal, is_hung_up = select.poll(), -1, False
    events.register(lifeline, select.POLLIN)
    events.register(signals := signal_pipe(_WATCHED), select.POLLIN)
    if leads_session:  # then the kernel signals only the job itself
        with contextlib.suppress(OSError):  # it has no terminal
            events.register(terminal := os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK), 0)
    while lifeline not in (ready := dict(events.poll(_AGAIN_MS if is_hung_up else None))):
        if terminal in ready:
            events.unregister(terminal)
        if terminal in ready or (signals in ready and signal.SIGHUP in os.read(signals, 4096)):
            is_hung_up = True
            os.kill(saver, signal.SIGHUP)
        if is_hung_up:  # again and again: the shell sends SIGCONT along, as do the kernels of home and host
            _signal_tree(job, signal.SIGSTOP)


def _signal_tree(root: int, signo: int) -> None:
    """Does not stop a process that is stopped already."""
    pids = [root] if root > 0 else []  # -1 is a restarted job that has ended at once
    for pid in pids:  # grows while it is walked
        with contextlib.suppress(ProcessLookupError, FileNotFoundError, PermissionError):
            state = ProcStat.read(pid).state
            if signo != signal.SIGSTOP or state not in "Tt":
                os.kill(pid, signo)
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids += map(int, children.read_text().split())
