"""The catcher's count of the processes that run at home.

The balancer's sample is up to a second old.  So the execs since then are added, and each exit is taken off at once.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

COUNTED_MAX: Final = 512


class _Counted(NamedTuple):
    pidfd: int
    load: float
    since: float


class HomeLoad:
    """Calls `changed` with the new total."""

    def __init__(self, changed: Callable[[float], None]) -> None:
        self._changed = changed
        self._counted: dict[int, _Counted] = {}

    def add(self, pid: int, now: float) -> None:
        """Count a process that has just started its program."""
        self._put(pid, 1.0, now)
        self._tell()

    def remove(self, pid: int) -> None:
        """Stop counting a process, if it is counted."""
        if self._drop(pid):
            self._tell()

    def replace(self, busy: Mapping[int, float], sampled_at: float) -> None:
        """Take a sample in place of all that was counted before it."""
        for pid in [pid for pid, one in self._counted.items() if one.since < sampled_at and pid not in busy]:
            self._drop(pid)
        for pid, load in busy.items():
            self._put(pid, load, sampled_at)
        self._tell()

    def _put(self, pid: int, load: float, since: float) -> None:
        if (known := self._counted.get(pid)) is not None:
            self._counted[pid] = _Counted(known.pidfd, load, since)
        elif len(self._counted) < COUNTED_MAX:
            try:
                pidfd = os.pidfd_open(pid)
            except OSError:  # it has ended, or is not the main thread
                return
            self._counted[pid] = _Counted(pidfd, load, since)
            asyncio.get_running_loop().add_reader(pidfd, self.remove, pid)

    def _drop(self, pid: int) -> bool:
        if (known := self._counted.pop(pid, None)) is not None:
            asyncio.get_running_loop().remove_reader(known.pidfd)
            os.close(known.pidfd)
        return known is not None

    def _tell(self) -> None:
        self._changed(sum(one.load for one in self._counted.values()))
