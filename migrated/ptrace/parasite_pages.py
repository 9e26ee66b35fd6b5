"""Removes the memory and the descriptor of CRIU's parasite from a process, where an aborted dump has left them."""

import contextlib
import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import Tracee

_log = logging.getLogger(__name__)
PARASITE: Final = "/memfd:CRIUMFD (deleted)"


def remove_parasites(pids: Sequence[int]) -> None:
    """Remove the parasite from each of these processes, which must not be frozen.  CRIU must have ended.  Blocks."""
    for pid in pids:
        try:
            with contextlib.suppress(ProcessGone):
                if _pages(pid) or _descriptors(pid):
                    _remove(pid)
        except OSError as error:
            _log.warning("criu.parasite_left", extra={"pid": pid, "why": str(error)})


def _pages(pid: int) -> list[Mapping]:
    return [one for one in read_layout(pid) if one.name == PARASITE]


def _descriptors(pid: int) -> list[int]:
    found = []
    for link in Path(f"/proc/{pid}/fd").glob("*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has been closed
            found += [int(link.name)] * (os.readlink(link) == PARASITE)
    return found


def _remove(pid: int) -> None:
    """The main thread first runs the parasite to its end, an rt_sigreturn(2), even if the process is stopped."""
    pages, threads = _pages(pid), seize_all(pid)
    try:
        while _is_in(pages, threads[0]):
            threads[0].run_to_call()
        repair_threads(pid, threads)
        if any(_is_in(pages, thread) for thread in threads):
            raise TimeoutError("a thread still runs it")
        try:
            threads[0].prepare()
            for one in pages:
                threads[0].call(Call.MUNMAP, one.start, one.end - one.start)
            for fd in _descriptors(pid):
                threads[0].call(Call.CLOSE, fd)
        finally:
            threads[0].put_back()
    finally:
        release_all(threads)


def _is_in(pages: Sequence[Mapping], thread: Tracee) -> bool:
    return any(one.start <= thread.registers().rip < one.end for one in pages)
