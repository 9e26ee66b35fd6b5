"""The thread that keeps one process stopped after its exec, until the catcher knows where its program starts."""

import _thread
import asyncio
import contextlib
import os
import queue
from collections.abc import Callable
from typing import Final

from migrated.catch.describe import check_signals
from migrated.catch.exec_events import ExecEvent, ExecEvents
from migrated.catch.stop_at_exec import leave_waiting, stopped_at_exec
from migrated.core.reasons.placing import StaysHome
from migrated.core.syscall_table import numbers_of
from migrated.linux.procfs import status_fields
from migrated.probe.status import read_syscall
from omdiscd.placement.candidates import NotWanted

SIGNALS_S: Final = 1.0
"""A stopped process takes no signal.  So its thread looks this often whether one has come, and then lets it go."""
_SEIZE_POLL_S: Final = 0.001
(_PTRACE,) = numbers_of("ptrace")
ExecOutcome = int | StaysHome | None
"""The deadline of a process that now waits for a placer; why it runs at home; or None if that is not worth a report."""


class ExecThread:
    """Answers `event`.  The constructor raises RuntimeError if there can be no more threads.

    `check` runs in the thread once the process has stopped, and may raise NotWanted, StaysHome or OSError.  The event
    loop then calls `on_stopped` if it has not, and in any case `on_done` last.  `slowness` stretches SIGNALS_S.
    """

    def __init__(
        self,
        events: ExecEvents,
        event: ExecEvent,
        slowness: float,
        check: Callable[[], None],
        on_stopped: Callable[[], None],
        on_done: Callable[[ExecOutcome], None],
    ) -> None:
        self._events, self._event, self._signals_s = events, event, SIGNALS_S * slowness
        self._check, self._on_stopped, self._on_done = check, on_stopped, on_done
        self._loop = asyncio.get_running_loop()
        self._verdict: queue.SimpleQueue[float | None] = queue.SimpleQueue()
        self._answering, self._tid = _thread.allocate_lock(), 0
        _thread.start_new_thread(self._run, ())  # `Thread.start` would wait for it, at two context switches
        self._loop.call_later(_SEIZE_POLL_S, self._allow_if_blocked)

    def leave_waiting(self, wait_s: float) -> None:
        """Have the process wait that long for a placer."""
        self._verdict.put(wait_s)

    def let_go(self) -> None:
        """Have the process run its program."""
        self._verdict.put(None)

    def _allow(self) -> None:
        """Let the exec go on, unless the other thread has done so."""
        if self._answering.acquire(blocking=False):
            self._events.allow(self._event)

    def _allow_if_blocked(self) -> None:
        """On an older kernel the seize waits for the exec: see stop_at_exec.py."""
        os.sched_yield()  # the thread has the same real-time priority, and cannot preempt this one
        with contextlib.suppress(OSError):  # the thread has just ended, or the kernel does not tell
            if not self._answering.locked() and (not self._tid or read_syscall(self._tid).number != _PTRACE):
                self._loop.call_later(_SEIZE_POLL_S, self._allow_if_blocked)
                return
        self._allow()

    def _run(self) -> None:
        self._tid = _thread.get_native_id()
        outcome: ExecOutcome = None
        try:
            outcome = self._hold()
        except StaysHome as error:
            outcome = error
        except NotWanted:
            pass
        finally:
            self._loop.call_soon_threadsafe(self._on_done, outcome)

    def _hold(self) -> int | None:
        with stopped_at_exec(self._event.tid, self._allow) as process:
            self._check()
            self._loop.call_soon_threadsafe(self._on_stopped)
            while True:
                try:
                    wait_s = self._verdict.get(timeout=self._signals_s)
                except queue.Empty:
                    check_signals(status_fields(process.pid))
                else:
                    return None if wait_s is None else leave_waiting(process, wait_s)
