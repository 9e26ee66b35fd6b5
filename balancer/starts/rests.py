"""The rests of programs, and the latest runs by which a rest is decided.  `now` is in seconds on a monotonic clock."""

from collections.abc import Callable
from typing import Final

import msgspec

from omprotocol.bounded_dict import BoundedDict

FIRST_REST_S, LONGEST_REST_S = 60.0, 3600.0
WINDOW: Final = 32
"""The number of latest runs that count."""
_KEYS_WITH_RUNS_MAX: Final = 256


class ProgramRest(msgspec.Struct, frozen=True):
    """A time in which one user's runs of a program start at home."""

    why: str
    until: float
    length_s: float


class Rests[Key, Run]:
    """At most `limit` rests.  A key names what rests, such as a user and a program."""

    def __init__(self, limit: int) -> None:
        self._rests: BoundedDict[Key, ProgramRest] = BoundedDict(limit)
        self._runs: BoundedDict[Key, list[Run]] = BoundedDict(_KEYS_WITH_RUNS_MAX)

    def of(self, key: Key, now: float) -> ProgramRest | None:
        """The rest that is in force, if any."""
        rest = self._rests.get(key)
        return rest if rest is not None and now < rest.until else None

    def in_force(self, now: float) -> list[Key]:
        """The keys that rest."""
        return [key for key, rest in self._rests.items() if now < rest.until]

    def add_run(self, key: Key, run: Run) -> list[Run]:
        """Returns the latest runs.  The caller judges them, and then calls `begin` or `approve`."""
        runs = self._runs[key] = [*self._runs.get(key, [])[1 - WINDOW :], run]
        return runs

    def begin(self, key: Key, why: str, now: float) -> ProgramRest:
        """Begin a rest, twice as long as the last if that was recent.  The runs are forgotten."""
        self._runs.pop(key, None)
        before, length_s = self._rests.get(key), FIRST_REST_S
        if before is not None and now < before.until + LONGEST_REST_S:
            length_s = min(2 * before.length_s, LONGEST_REST_S)
        rest = self._rests[key] = ProgramRest(why, now + length_s, length_s)
        return rest

    def approve(self, key: Key) -> None:
        """The latest runs deserve no rest.  After a whole window of them, the next rest is a first rest again."""
        if len(self._runs[key]) == WINDOW:
            self._rests.pop(key, None)

    def prolong(self, key: Key, why: str, now: float) -> None:
        """Have it rest for at least FIRST_REST_S from now."""
        rest = self._rests.get(key)
        if rest is None or rest.until < now + FIRST_REST_S:
            self._rests[key] = ProgramRest(why, now + FIRST_REST_S, FIRST_REST_S)

    def forget_older(self, key: Key, than: float) -> None:
        """Forget the rest if it began before that time."""
        if (rest := self._rests.get(key)) is not None and rest.until - rest.length_s < than:
            del self._rests[key]

    def forget_runs(self, is_meant: Callable[[Key], bool]) -> None:
        """Forget the runs of the keys for which `is_meant` is true."""
        for key in list(filter(is_meant, self._runs)):
            del self._runs[key]
