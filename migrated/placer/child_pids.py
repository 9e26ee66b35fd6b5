"""Gives each placed job a range of PIDs for its children, which home does not use and will not use soon.

The ranges of jobs that run at once are disjoint, since all of them may come home with their children.
"""

from __future__ import annotations

import math
import os
from pathlib import Path
from typing import Final

from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.linux.clock import now

_WIDTH: Final = 128
_FIRST_SLOT: Final = 4
_LIMIT: Final = 32768
"""The default of pid_max, so that the PIDs are valid on any host."""
_KEPT_S: Final = 1.0


class ChildPids:
    """The ranges of one placer."""

    def __init__(self) -> None:
        self._slots = min(int(Path("/proc/sys/kernel/pid_max").read_text()), _LIMIT) // _WIDTH
        self._given: set[int] = set()
        self._used_at_home: set[int] = set()
        self._read_at = -math.inf

    def take(self, pid: int) -> range:
        """A range far from `pid`, near which home assigns its next PIDs.  Raises StaysHome."""
        if now() > self._read_at + _KEPT_S:
            self._used_at_home = {int(name) // _WIDTH for name in os.listdir("/proc") if name.isdigit()}
            self._read_at = now()
        opposite = pid // _WIDTH + self._slots // 2
        for slot in (number % self._slots for number in range(opposite, opposite + self._slots)):
            if (
                slot >= _FIRST_SLOT
                and slot != pid // _WIDTH
                and not (slot in self._given or slot in self._used_at_home)
            ):
                self._given.add(slot)
                return range(slot * _WIDTH, (slot + 1) * _WIDTH)
        raise StaysHome(NotPlaced.START_NO_PIDS())

    def give_back(self, pids: range, *, came_home: bool) -> None:
        """The job is over on its host.  If it `came_home`, its children have kept their PIDs."""
        self._given.discard(pids.start // _WIDTH)
        if came_home:
            self._used_at_home.add(pids.start // _WIDTH)
