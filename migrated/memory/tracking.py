"""Finds out, from outside, which pages a running process writes.

From Linux 6.7 on, a userfaultfd in asynchronous write-protect mode makes the kernel note each first write, and
PAGEMAP_SCAN reads and resets these notes in one step.  Older kernels may have soft-dirty bits.  Those cannot be read
and reset in one step, so they are reset only once and allow a single round.

A page counts as unchanged only if the kernel says so of its present address.  What the process unmaps, moves, discards
or replaces by execve(2) therefore needs no special care.

Sources: Documentation/admin-guide/mm/pagemap.rst and soft-dirty.rst, PAGEMAP_SCAN(2const).

With soft-dirty bits, a mapping that grows counts as written throughout, and so does a huge page after one write.
"""

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from migrated.core.page_runs import Run
from migrated.core.x86 import Call
from migrated.linux import kernel_features, userfaultfd
from migrated.linux.kernel_features import Feature
from migrated.linux.syscalls import copy_descriptor
from migrated.linux.userfaultfd import Userfaultfd
from migrated.memory.pages import IS_TRACKED, IS_WRITTEN, own_runs, scan, soft_clean_runs
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_CLEAR_SOFT_DIRTY: Final = "4"


class Tracker(Protocol):
    """Tracks the writes of one process to some of its private anonymous mappings.  Methods raise OSError."""

    repeats: bool
    """Whether what `take` returns counts as unchanged again, so that further rounds are of use."""

    def take(self) -> list[Run]:
        """The pages in use that were written since the last call; all of them at the first."""

    def unchanged(self) -> list[Run]:
        """The pages that have not been written since `take` last returned them."""

    def close(self) -> None:
        """Stop tracking."""


def can_track() -> bool:
    """Whether this kernel can track writes at all."""
    return needs_freeze() or kernel_features.has(Feature.SOFT_DIRTY)


def needs_freeze() -> bool:
    """Whether `start_tracking` needs the tree to be frozen."""
    return kernel_features.has(Feature.WRITE_TRACKING)


def start_tracking(areas: Mapping[int, Sequence[Run]], freezer: Freezable | None) -> dict[int, Tracker]:
    """Track `areas`, by PID.  A process for which that fails is left out.

    `freezer`, if one is needed, holds the frozen tree, and is freezing it again on return.  Raises ProcessGone,
    OSError, TimeoutError.
    """
    if freezer is None:
        return {pid: _SoftDirty(pid, runs) for pid, runs in areas.items()}
    trackers: dict[int, Tracker] = {}
    tree = seize_tree(list(areas), freezer)
    try:
        for pid, threads in tree.items():
            with contextlib.suppress(InjectedCallFailed):  # for example, it has no descriptor to spare
                trackers[pid] = _WriteProtection(pid, areas[pid], _take_userfaultfd(threads[0]))
    except BaseException:
        for tracker in trackers.values():
            tracker.close()
        raise
    finally:
        freezer.refreeze()
        release_all([thread for threads in tree.values() for thread in threads])
    return trackers


def _take_userfaultfd(main: Tracee) -> Userfaultfd:
    """Have a stopped main thread create a userfaultfd, and take it away.  Raises OSError, ProcessGone."""
    try:
        main.prepare()
        fd = main.call(Call.USERFAULTFD, os.O_CLOEXEC | userfaultfd.USER_MODE_ONLY)
        try:
            return Userfaultfd(copy_descriptor(main.tid, fd))
        finally:
            main.call(Call.CLOSE, fd)
    finally:
        main.put_back()


class _WriteProtection:
    repeats = True

    def __init__(self, pid: int, areas: Sequence[Run], faults: Userfaultfd) -> None:
        self._pid = pid
        self._areas = areas
        self._faults = faults
        self._is_registered = False

    def take(self) -> list[Run]:
        if not self._is_registered:
            # Only once: before Linux 6.13, a mapping that mremap(2) moves keeps the protection of its pages.
            self._is_registered = True
            self._faults.enable(userfaultfd.WRITE_PROTECT_ASYNC)
            for area in self._areas:
                with contextlib.suppress(OSError):  # it is gone, or of a kind that cannot be tracked
                    self._faults.register(*area, userfaultfd.WRITE_PROTECT)
        return scan(self._pid, self._areas, IS_TRACKED | IS_WRITTEN, protect=True)

    def unchanged(self) -> list[Run]:
        return scan(self._pid, self._areas, IS_TRACKED, excluded=IS_WRITTEN)

    def close(self) -> None:
        self._faults.close()


class _SoftDirty:
    repeats = False

    def __init__(self, pid: int, areas: Sequence[Run]) -> None:
        self._pid = pid
        self._areas = areas
        self._is_cleared = False

    def take(self) -> list[Run]:
        if self._is_cleared:
            return own_runs(self._pid, self._areas, but=self.unchanged())
        Path(f"/proc/{self._pid}/clear_refs").write_text(_CLEAR_SOFT_DIRTY)
        self._is_cleared = True
        return own_runs(self._pid, self._areas)

    def unchanged(self) -> list[Run]:
        return soft_clean_runs(self._pid, self._areas)

    def close(self) -> None:
        pass
