"""Removes the memory of CRIU's parasite from a process, where a dump that was aborted has left it."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.short_transfers import repair_threads
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
PARASITE: Final = "/memfd:CRIUMFD (deleted)"
_LEAVE_TIMEOUT_S: Final = scaled(2.0)
_POLL_S: Final = 0.005


def remove_parasites(pids: Sequence[int]) -> None:
    """Unmap the parasite in each of these running processes, once its threads have left it.  Blocks."""
    deadline = time.monotonic() + _LEAVE_TIMEOUT_S
    for pid in pids:
        try:
            with contextlib.suppress(ProcessGone):
                while (pages := [one for one in read_layout(pid) if one.name == PARASITE]) and not _unmap(pid, pages):
                    if time.monotonic() > deadline:
                        raise TimeoutError("a thread still runs it")
                    time.sleep(_POLL_S)
        except OSError as error:
            _log.warning("criu.parasite_left", extra={"pid": pid, "why": str(error)})


def _unmap(pid: int, pages: Sequence[Mapping]) -> bool:
    """Returns False if a thread still runs that code."""
    threads = seize_all(pid)
    try:
        repair_threads(pid, threads)
        if any(one.start <= thread.registers().rip < one.end for thread in threads for one in pages):
            return False
        try:
            threads[0].prepare()
            for one in pages:
                threads[0].call(Call.MUNMAP, one.start, one.end - one.start)
        finally:
            threads[0].put_back()
        return True
    finally:
        release_all(threads)
