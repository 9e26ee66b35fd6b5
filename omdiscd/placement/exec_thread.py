"""The thread that keeps one process stopped after its exec, until the catcher knows where its program starts."""

import _thread
import asyncio
import queue
from collections.abc import Callable
from typing import Final

from migrated.catch.describe import check_signals
from migrated.catch.exec_events import ExecEvent, ExecEvents
from migrated.catch.stop_at_exec import leave_waiting, stopped_at_exec
from migrated.core.reasons.placing import StaysHome
from migrated.linux.procfs import status_fields
from omdiscd.placement.candidates import NotWanted

SIGNALS_S: Final = 1.0
"""A stopped process takes no signal.  So its thread looks this often whether one has come, and then lets it go."""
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
        _thread.start_new_thread(self._run, ())  # `Thread.start` would wait for it, at two context switches

    def leave_waiting(self, wait_s: float) -> None:
        """Have the process wait that long for a placer."""
        self._verdict.put(wait_s)

    def let_go(self) -> None:
        """Have the process run its program."""
        self._verdict.put(None)

    def _run(self) -> None:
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
        with stopped_at_exec(self._events, self._event) as process:
            self._check()
            self._loop.call_soon_threadsafe(self._on_stopped)
            while True:
                try:
                    wait_s = self._verdict.get(timeout=self._signals_s)
                except queue.Empty:
                    check_signals(status_fields(process.pid))
                else:
                    return None if wait_s is None else leave_waiting(process, wait_s)
