"""Freezes a process tree at home, at a moment when it can be dumped or have system calls injected."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

from migrated.catch.waiting import is_before_start
from migrated.core.commit_states import State
from migrated.core.reasons.staying import Why
from migrated.home.state import HomeState
from migrated.home.tree_locks import TreeLocks
from migrated.probe.relatives import is_exiting
from migrated.probe.status import descendants
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import Wait, read_waits, write_time_left
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.seize import has_foreign_tracer
from migrated.ptrace.short_transfers import finish_transfers, thaw_and_resume
from migrated.resources.interface.errors import CannotMove
from migrated.survey.retry import SETTLING_S, until_settled
from migrated.survey.signal_frames import handler_reason, is_in_handler
from migrated.survey.transient_states import COMPARING_TRIES, is_unsettled, may_compare_files, transient_reason
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

FREEZE_TIMEOUT_S = scaled(5.0)
_FREEZE_TRIES = 100


@contextlib.asynccontextmanager
async def temporary_freezer(home: HomeState) -> AsyncIterator[Freezer]:
    """Take the step to OFFERED, with a freezer that crash recovery knows.  The tree runs again after the context."""
    freezer = Freezer.create(home.pid, f"{home.pid}")
    try:
        home.record.freezer = freezer.to_json()
        home.step(State.OFFERED)
        await asyncio.to_thread(freezer.enter)
        yield freezer
    finally:
        if freezer.frozen:
            thaw_and_resume(freezer.tree, freezer, home.record.waits)
        freezer.release()
        home.record.freezer, home.record.waits = None, []


async def freeze_settled(
    pid: int, freezer: Freezer, locks: TreeLocks, *, converts_registers: bool = False
) -> list[Wait]:
    """Freeze the tree outside any transient state, and return the timed waits that this interrupted.

    For `converts_registers`, see `handler_reason`.
    Raises CannotMove if a transient state persists, or another shim has one of the processes.
    """

    def locked_descendants() -> list[int]:
        locks.hold(found := descendants(pid))
        return found

    soon_s = time.monotonic() + SETTLING_S
    for attempt in range(_FREEZE_TRIES):
        waits = read_waits([pid, *descendants(pid)])
        freezer.freeze_tree(locked_descendants, FREEZE_TIMEOUT_S)
        tree_pids = [pid, *descendants(pid)]
        until_asleep(tree_pids)
        waits = write_time_left(waits)
        try:
            if finish_transfers(tree_pids, freezer):
                freezer.freeze(FREEZE_TIMEOUT_S)
            transient = _transient_reason(tree_pids)
        except PermissionError:  # the survey has found no tracer, so the catcher has come since
            transient = Why.BEING_PLACED()
        transient = transient or handler_reason(tree_pids, converts_registers=converts_registers)
        waits_briefly = attempt < COMPARING_TRIES and (may_compare_files(tree_pids) or is_in_handler(tree_pids))
        is_late = time.monotonic() > soon_s or attempt == _FREEZE_TRIES - 1
        if not (transient or waits_briefly) and (is_late or not is_unsettled(tree_pids)):
            return waits
        thaw_and_resume(tree_pids, freezer, waits)
        await until_settled(is_unsettled, tree_pids)
    raise CannotMove(pid, [transient])


def _transient_reason(tree_pids: list[int]) -> Reason:
    if any(map(is_exiting, tree_pids)):
        return Why.ENDING()
    if any(has_foreign_tracer(pid) or is_before_start(pid) for pid in tree_pids):
        return Why.BEING_PLACED()
    return transient_reason(tree_pids)
