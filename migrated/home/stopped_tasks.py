"""Those of a family that are stopped when it leaves home: deputy and body are both stopped, and go on together.

A SIGCONT that comes in the middle of the move leaves no signal behind in who has no handler for it, and is undone by
CRIU, which sends a stop to whom it has found stopped.  So it is sent once more.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterable

from migrated.core.errors import ProcessGone
from migrated.criu.error import WANTS_TERMINAL
from migrated.home.state import HomeState
from migrated.linux.syscalls import queue_signal, user_siginfo
from migrated.probe.status import state_of
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.seize import release_all, seize_all

_SI_QUEUE = -1


def stopped_of(shim: HomeState) -> list[int]:
    """Those who were stopped when the family was last surveyed."""
    return [one.facts.pid for one in shim.tree.all_processes if one.facts.state == "T"]


def stop_reasons(stopped: Iterable[int]) -> list[str]:
    """Why these, which are not frozen, cannot be dumped.  Only a tracer is told what has stopped a process."""
    for pid in stopped:
        with contextlib.suppress(ProcessGone):
            held = seize_all(pid)
            release_all(held)
            if held[0].stop_signal in (signal.SIGTTIN, signal.SIGTTOU):
                return [WANTS_TERMINAL]
    return []


def after_dump(stopped: Iterable[int]) -> None:
    """Who of these is stopped no more stays so.  Blocks until they are back from CRIU's hands; they stay frozen."""
    for pid in stopped:
        until_asleep([pid])
        if state_of(pid) == "S":
            _let_go_on(pid)


def after_hollowing(shim: HomeState) -> None:
    """The deputies of stopped bodies know that, and pass on a SIGCONT that was too late for the images."""
    halts, hollows = shim.halts, shim.deputies
    for pid in shim.stopped_in_image & hollows.keys():
        halts[pid].body(stopped=True)
        (shim.pending if pid == shim.pid else shim.family.members[pid].pending).forget_stops()
        if not hollows[pid].was_stopped and signal.SIGCONT not in hollows[pid].pending:
            _let_go_on(pid)


def _let_go_on(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):  # from nobody: what is ours is not passed on
        queue_signal(pid, signal.SIGCONT, user_siginfo(signal.SIGCONT, _SI_QUEUE, 0, 0))
