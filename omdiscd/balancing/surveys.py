"""The balancer's cache of `cantmove` surveys, which are too expensive to make at each tick."""

import time
from collections.abc import Sequence
from concurrent.futures import Future
from functools import partial
from typing import Final, NamedTuple

from balancer.reasons import NotMoved
from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.probe.shared_readings import shared_cpu_s
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.balancing.budget import Budget
from omdiscd.balancing.programs import DesktopClients
from omdiscd.balancing.sampling.reader_thread import ReaderThread
from omdiscd.balancing.sampling.sampler import Seen

REASONS_FOR_S: Final = 5.0
MOVABLE_FOR_S: Final = 30.0
"""For a subtree that two surveys in a row have found movable.  A move makes its own survey."""
SURVEY_SHARE: Final = 0.005
"""Of a processor, for repeating the survey of one subtree.  With a thousand mappings, a survey takes 0.1 s."""
SOONER: Final = 10
"""A subtree whose members have changed is surveyed again so many times sooner."""
MAX_SURVEYS: Final = 16
"""Processes surveyed per tick; the others wait for a later one."""
BRIEF_CPU_S: Final = 1.0
BRIEF_SHARE, BRIEF_SAVED_S = 0.03, 0.5
"""The budget for subtrees that have used less than BRIEF_CPU_S.  In a build, most end before they could move."""
NOT_SURVEYED: Final = NotMoved.NOT_SURVEYED()
_Key = tuple[int, int, str]


class SurveyResult(NamedTuple):
    """The reasons against a subtree's move.  `servers`: by PID, the desktop server of each member, or ""."""

    vetoes: tuple[str, ...]
    servers: dict[int, str]
    at: float = 0.0
    valid_s: float = 0.0
    cpu_s: float = 0.0


class Surveys:
    """The latest survey of each subtree, by its root."""

    def __init__(self, migration: MigrationControl) -> None:
        self._migration = migration
        self.reader = ReaderThread()
        self._known: dict[_Key, SurveyResult] = {}
        self._started: dict[_Key, tuple[Future[SurveyResult], bool]] = {}
        """With each, whether its subtree is brief."""
        self._for_brief = Budget(BRIEF_SHARE, BRIEF_SAVED_S)
        self.begin_tick(0.0)

    def begin_tick(self, now: float) -> None:
        """Renew the allowance of surveys, and take the results that came too late for their own tick."""
        self._now, self._left = now, 0 if self.reader.is_behind(now) else MAX_SURVEYS
        self._desktop = DesktopClients()
        self._take_results()
        self._surveys_brief = self._for_brief.allows(1.0, now)
        self._known = {key: one for key, one in self._known.items() if now < one.at + 2 * one.valid_s}

    def refused(self) -> set[int]:
        """The roots of the subtrees that cannot move now."""
        return {key[0] for key, one in self._known.items() if one.vetoes and self._now < one.at + one.valid_s}

    def of(self, members: Sequence[Seen], *, is_urgent: bool) -> SurveyResult:
        """The survey of a subtree, whose root comes first.  An urgent one may exceed the tick's allowance."""
        key, pids = members[0].key, [one.pid for one in members]
        is_brief = sum(one.cpu_s for one in members) < BRIEF_CPU_S
        is_allowed = is_urgent or (self._left > 0 and (self._surveys_brief or not is_brief))
        if is_allowed and key not in self._started and self._is_due(key, pids):
            self._left -= len(members)
            self._started[key] = self.reader.start(self._now, partial(self._survey, pids, self._desktop)), is_brief
            self._take_results()
        return self._known.get(key) or SurveyResult((NOT_SURVEYED,), {})

    def reasons_if_quick(self, pid: int, now: float) -> Sequence[str]:
        """A new survey of any process, for an explanation; empty if it takes longer than a tick would wait."""
        if self.reader.is_behind(now):
            return ()
        started = self.reader.start(now, partial(self._migration.cantmove, pid))
        return started.result() if started.done() else ()

    def _is_due(self, key: _Key, pids: list[int]) -> bool:
        if (known := self._known.get(key)) is None:
            return True
        return self._now >= known.at + known.valid_s / (1 if known.servers.keys() == set(pids) else SOONER)

    def _survey(self, pids: list[int], desktop: DesktopClients) -> SurveyResult:
        began_s, shared_s = time.thread_time(), shared_cpu_s()
        try:
            reasons = self._migration.cantmove(pids[0])
        except ProcessGone, OSError:
            reasons = [Why.ENDED()]
        vetoes, servers = tuple(listed([why]) for why in reasons), {pid: desktop.server_of(pid) for pid in pids}
        cpu_s = time.thread_time() - began_s
        return SurveyResult(vetoes, servers, valid_s=(cpu_s + shared_s) / SURVEY_SHARE, cpu_s=cpu_s)

    def _take_results(self) -> None:
        for key in [key for key, (started, _) in self._started.items() if started.done()]:
            started, is_brief = self._started.pop(key)
            new, known = started.result(), self._known.get(key)
            if is_brief:
                self._for_brief.spend(new.cpu_s)
            is_steady = known is not None and not (known.vetoes or new.vetoes) and known.servers == new.servers
            valid_s = max(MOVABLE_FOR_S if is_steady else REASONS_FOR_S, new.valid_s)
            self._known[key] = new._replace(at=self._now, valid_s=valid_s)
