"""The balancer's cache of `cantmove` surveys, which are too expensive to make at each tick."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from balancer.reasons import NotMoved
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.probe.status import ProcessVanished
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.balancing.programs import DesktopClients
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
NOT_SURVEYED: Final = NotMoved.NOT_SURVEYED()


class SurveyResult(NamedTuple):
    """The reasons against a subtree's move.  `servers`: by PID, the desktop server of each member, or ""."""

    vetoes: tuple[str, ...]
    servers: dict[int, str]
    at: float = 0.0
    valid_s: float = 0.0


class Surveys:
    """The latest survey of each subtree, by its root."""

    def __init__(self, migration: MigrationControl) -> None:
        self._migration = migration
        self._known: dict[tuple[int, int, str], SurveyResult] = {}
        self.begin_tick(0.0)

    def begin_tick(self, now: float) -> None:
        """Renew the allowance of surveys."""
        self._now, self._left, self._desktop = now, MAX_SURVEYS, DesktopClients()
        self._known = {key: one for key, one in self._known.items() if now < one.at + 2 * one.valid_s}

    def refused(self) -> set[int]:
        """The roots of the subtrees that cannot move now."""
        return {key[0] for key, one in self._known.items() if one.vetoes and self._now < one.at + one.valid_s}

    def of(self, members: Sequence[Seen], *, is_urgent: bool) -> SurveyResult:
        """The survey of a subtree, whose root comes first.  An urgent one may exceed the tick's allowance."""
        root, may_ask = members[0], is_urgent or self._left > 0
        if (known := self._known.get(root.key)) is not None:
            has_changed = known.servers.keys() != {one.pid for one in members}
            if not may_ask or self._now < known.at + known.valid_s / (SOONER if has_changed else 1):
                return known
        if not may_ask:
            return SurveyResult((NOT_SURVEYED,), {})
        began_s = time.thread_time()
        self._left -= len(members)
        try:
            reasons = self._migration.cantmove(root.pid)
        except (ProcessVanished, OSError):
            reasons = [Why.ENDED()]
        servers = {one.pid: self._desktop.server_of(one.pid) for one in members}
        is_steady = known is not None and not (known.vetoes or reasons) and known.servers == servers
        valid_s = max(MOVABLE_FOR_S if is_steady else REASONS_FOR_S, (time.thread_time() - began_s) / SURVEY_SHARE)
        self._known[root.key] = SurveyResult(tuple(listed([why]) for why in reasons), servers, self._now, valid_s)
        return self._known[root.key]
