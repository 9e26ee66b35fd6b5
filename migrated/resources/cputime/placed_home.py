"""CPU time in the placer.  The ancestors are credited as for any guest, but once for several jobs of one parent.

A credit stops each ancestor, which costs as much as the whole start of a job.  So while a parent has other placed jobs
running, the time of an ended one is kept, and is credited with a later one.  The last job leaves nothing behind.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import ClassVar, Final

from migrated.linux.clock import now
from migrated.resources.cputime.home_side import HomeCpuTime, is_worth_credit
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.cputime.times import NO_TIME, Times
from migrated.resources.interface.home import Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide
from migrated.wire.messages import BodyEnded, Message, Prepare

_KEPT_S: Final = 5.0


@dataclass
class _Siblings:
    """The placed jobs of one parent, and the time of ended ones that has not been credited."""

    running: set[int] = field(default_factory=set)
    kept: Times = NO_TIME
    credited_at: float = field(default_factory=now)


class PlacerCpuTime(PlacerSide, HomeCpuTime):
    handles = (BodyEnded,)
    _by_parent: ClassVar[dict[int, _Siblings]] = {}

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        self._by_parent.setdefault(self.placement.order.program.ppid, _Siblings()).running.add(self._pid)
        yield
        if (due := self._leave(NO_TIME)) is not None:  # rare: the last job of a parent has come home, or never ran
            self._credit_lineage(due)

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(UsedTime())

    def handle(self, message: Message, session: Session) -> None:
        """Credit in a thread, since an ancestor may be slow to stop.  The deputy ends after that."""
        assert isinstance(message, BodyEnded)
        used = message.section(TotalTime).used
        self.placement.cpu_s = (used.user_ns + used.system_ns) / 1e9
        if (due := self._leave(used)) is not None:
            crediting = asyncio.get_running_loop().run_in_executor(None, self._credit_lineage, due)
            self.home.defer(lambda: asyncio.shield(crediting))

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        yield  # `handle` has done it

    def _leave(self, used: Times) -> Times | None:
        """The job is over on its host.  Returns the time to credit now, if any."""
        parent = self.placement.order.program.ppid
        if (siblings := self._by_parent.get(parent)) is None or self._pid not in siblings.running:
            return None
        siblings.running.remove(self._pid)
        siblings.kept += used
        if not siblings.running:
            del self._by_parent[parent]
        elif used == NO_TIME or now() < siblings.credited_at + _KEPT_S:
            return None
        if not (self._is_carried and is_worth_credit(siblings.kept)):
            return None
        due, siblings.kept, siblings.credited_at = siblings.kept, NO_TIME, now()
        return due
