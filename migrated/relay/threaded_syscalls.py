"""Intercepted system calls that are answered in threads, without a task and without waking the event loop again.

A compiler run makes some twenty such calls.  A ThreadPoolExecutor would cost about as much as answering them.
"""

import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Final

from migrated.linux.seccomp_notify import InterceptedCall

_log = logging.getLogger(__name__)
_THREADS_MAX: Final = 1024
"""A thread can wait for as long as its job is frozen, and must not hold up the other jobs."""


class CallThreads:
    """The threads for all jobs of a standing jail.  Its methods must be called from one thread."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._idle: list[None] = []
        """One entry for each thread that will take the next work."""
        self._count = 0

    def run(self, work: Callable[[], None]) -> None:
        """Have `work` called in a thread.  Its exception is logged."""
        self._queue.put(work)
        if self._idle:
            self._idle.pop()
        elif self._count < _THREADS_MAX:
            threading.Thread(target=self._serve, name="calls", daemon=True).start()
            self._count += 1

    def close(self) -> None:
        """Let the threads end after their work.  Does not wait."""
        for _ in range(self._count):
            self._queue.put(None)

    def _serve(self) -> None:
        while (work := self._queue.get()) is not None:
            try:
                work()
            except Exception:
                _log.exception("standing.call_failed")
            del work  # or it would keep its job's objects alive
            self._idle.append(None)


class ThreadedSyscalls:
    """The unanswered calls of one group, for one job."""

    def __init__(self, threads: CallThreads) -> None:
        self._threads = threads
        self._unanswered: set[int] = set()

    @property
    def is_busy(self) -> bool:
        """Whether a thread still works on a call."""
        return bool(self._unanswered)

    def take(self, listener: int, call: InterceptedCall, answering: Callable[[int, InterceptedCall], None]) -> None:
        """Call `answering` in a thread, with a duplicate of `listener`: the original may be closed meanwhile."""
        copy = os.dup(listener)
        self._unanswered.add(call.id)
        self._threads.run(partial(self._answer, answering, copy, call))

    def _answer(self, answering: Callable[[int, InterceptedCall], None], listener: int, call: InterceptedCall) -> None:
        try:
            answering(listener, call)
        finally:
            os.close(listener)
            self._unanswered.discard(call.id)
