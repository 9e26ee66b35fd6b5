"""The steps that take back what a restore in place has changed in a deputy."""

import contextlib
import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.probe.status import state_of
from migrated.ptrace.tracee import Tracee
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_INTERRUPT_S, _POLL_S = scaled(0.05), 0.001


class UndoSteps:
    """Those for the deputy `pid`.  Add a step before its change, so it must cope with a change that is half made."""

    def __init__(self, pid: int) -> None:
        self._pid: Final = pid
        self._steps: list[Callable[[], object]] = []

    def add[**Arguments](
        self, step: Callable[Arguments, object], *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> None:
        """Have `run` call `step` with these arguments."""
        self._steps.append(partial(step, *args, **kwargs))

    def run(self) -> None:
        """Take the steps, the latest first.  One that fails is logged, and does not keep the others from running."""
        while self._steps:
            try:
                with contextlib.suppress(ProcessGone):
                    self._steps.pop()()
            except (OSError, MosixError) as error:
                _log.warning("home.restore_not_undone", extra={"pid": self._pid, "why": str(error)})


def leaves_call(thread: Tracee) -> bool:
    """Interrupt an injected call that has timed out.  False if the kernel holds the thread, as in a dead NFS mount."""
    deadline_s = time.monotonic() + _INTERRUPT_S
    while state_of(thread.tid) not in "tZX":
        if time.monotonic() > deadline_s:
            return False
        with contextlib.suppress(ProcessGone):
            thread.interrupt()
        time.sleep(_POLL_S)
    return True
