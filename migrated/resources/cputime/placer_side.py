"""CPU time in the placer.  The ancestors are credited as for any guest, but once for several jobs of one parent.

A credit stops each ancestor, which costs as much as the whole start of a job.  So while a parent has other placed jobs
running, the time of an ended one is kept, and is credited with a later one.  The last job leaves nothing behind.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import ClassVar, Final

from migrated.linux.clock import now
from migrated.ptrace.freezer import Freezer
from migrated.resources.cputime.home_side import HomeCpuTime, is_worth_credit
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.cputime.times import NO_TIME, Times
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placer_side import PlacerSide
from migrated.wire.messages import BodyEnded, Prepare

_KEPT_S: Final = 5.0


@dataclass
class _Siblings:
    """The placed jobs of one parent, and the time of ended ones that has not been credited."""

    running: set[int] = field(default_factory=set)
    kept: Times = NO_TIME
    credited_at: float = field(default_factory=now)


class PlacerCpuTime(PlacerSide, HomeCpuTime):
    _by_parent: ClassVar[dict[int, _Siblings]] = {}

    @contextlib.contextmanager
    def holding(self, freezer: Freezer) -> Iterator[None]:
        self._by_parent.setdefault(self.placement.order.program.ppid, _Siblings()).running.add(self._pid)
        yield
        self._leave(NO_TIME)

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(UsedTime())

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        yield
        if ended is not None:
            used = ended.section(TotalTime).used
            self.placement.cpu_s = (used.user_ns + used.system_ns) / 1e9
            self._leave(used)

    def _leave(self, used: Times) -> None:
        parent = self.placement.order.program.ppid
        if (siblings := self._by_parent.get(parent)) is None or self._pid not in siblings.running:
            return
        siblings.running.remove(self._pid)
        siblings.kept += used
        if not siblings.running:
            del self._by_parent[parent]
        elif used == NO_TIME or now() < siblings.credited_at + _KEPT_S:
            return
        if self._is_carried and is_worth_credit(siblings.kept):
            self._credit_lineage(siblings.kept)
            siblings.kept, siblings.credited_at = NO_TIME, now()
