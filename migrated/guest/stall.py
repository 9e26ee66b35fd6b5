"""A watchdog for a restore that hangs.  The original is frozen meanwhile, so the move must fail soon.

A fixed deadline cannot tell a hang from a large process or a busy host.  So a restore counts as hung when none of the
processes and threads that work for it has run, or waited for a CPU, for some seconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable

from migrated.core.errors import ProcessGone
from migrated.linux.poll_budget import PollBudget
from migrated.probe.maps import read_threads
from migrated.probe.status import descendants, read_schedstat
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

STALL_S = scaled(3.0)
_POLL_S = 0.5
_PROGRESS_NS = 3_000_000
"""Less busy time than this is no progress.  Heartbeats take less in STALL_S; receiving at 100 Mbit/s takes more."""


async def unless_stalled(work: Awaitable[object]) -> None:
    """Wait for `work`, a step of the restore.  Raises what it raises, or cancels it and raises MosixError."""
    task = asyncio.ensure_future(work)
    before: dict[int, int] = {}
    since_s, budget = time.monotonic(), PollBudget()
    try:
        while not (await asyncio.wait({task}, timeout=max(_POLL_S, budget.pause_s)))[0]:
            busy = budget.look(_busy_ns)
            if sum(ns - before.get(tid, 0) for tid, ns in busy.items()) > _PROGRESS_NS:
                before, since_s = busy, time.monotonic()
            elif time.monotonic() - since_s >= STALL_S:
                raise MosixError("restore-stalled", f"the restore made no progress for {STALL_S:g} s")
        await task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def _busy_ns() -> dict[int, int]:
    """Time on a CPU and in a run queue, for each thread of this shim and its descendants except the caller."""
    busy = {}
    for pid in (os.getpid(), *descendants(os.getpid())):
        with contextlib.suppress(ProcessGone, OSError):  # it has ended
            for tid in read_threads(pid):
                busy[tid] = sum(read_schedstat(f"{pid}/task/{tid}")[:2])
    if not any(busy.values()):  # a kernel without schedstat: only home's deadline applies
        return {0: time.monotonic_ns()}
    del busy[os.getpid()]
    return busy
