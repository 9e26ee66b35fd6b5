"""Lets several surveys share what they read of the processes outside their trees.

A shared reading can be out of date, so it is for advice only.  The survey of a move shares nothing.
"""

import contextlib
import os
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextvars import ContextVar
from typing import Any, Final

from migrated.core.errors import ProcessGone

KeysOfProcess = Callable[[int], Iterable[Hashable]]


class SharedReadings:
    """Each thing is read when a survey first needs it.  For one thread at a time."""

    def __init__(self) -> None:
        self._results: dict[Hashable, Any] = {}
        self._indexes: dict[KeysOfProcess, tuple[dict[Hashable, list[int]], deque[int]]] = {}
        """For each kind of key: the processes that have each key, and those that are yet to be read."""
        self.of_this_survey: dict[Hashable, Any] = {}
        self.cpu_s = 0.0
        """What the readings have cost so far."""

    def run[Result](self, survey: Callable[[], Result]) -> Result:
        """Call `survey`, in which `read_once` and `possible_holders` use these readings."""
        token = _current.set(self)
        try:
            return survey()
        finally:
            _current.reset(token)
            self.of_this_survey.clear()

    def result[Result](self, read: Callable[..., Result], *arguments: Hashable) -> Result:
        """What the first such call has returned."""
        if (key := (read, arguments)) not in self._results:
            self._results[key] = self._timed(read, *arguments)
        result: Result = self._results[key]
        return result

    def holders(self, keys_of: KeysOfProcess, wanted: AbstractSet[Hashable]) -> Iterator[int]:
        """The processes for which `keys_of` has given one of `wanted`.  Reads further ones only as far as is needed."""
        if keys_of not in self._indexes:
            self._indexes[keys_of] = {}, deque(self.result(_all_pids))
        by_key, unread = self._indexes[keys_of]
        told: set[int] = set()
        for key in list(wanted):
            for pid in by_key.get(key, ()):
                if key not in wanted:
                    break
                if pid not in told:
                    told.add(pid)
                    yield pid
        while unread and wanted:
            keys = self._timed(_keys, keys_of, pid := unread.popleft())
            for key in keys:
                by_key.setdefault(key, []).append(pid)
            if not wanted.isdisjoint(keys):
                yield pid

    def _timed[Result](self, read: Callable[..., Result], *arguments: Hashable) -> Result:
        without_s = self.cpu_s - time.thread_time()  # `read` may make shared readings of its own
        result = read(*arguments)
        self.cpu_s = without_s + time.thread_time()
        return result


_current: Final[ContextVar[SharedReadings | None]] = ContextVar("shared_readings", default=None)


def read_once[Result](read: Callable[..., Result], *arguments: Hashable) -> Result:
    """The result of `read`, which may be shared, and so must not be changed."""
    return read(*arguments) if (readings := _current.get()) is None else readings.result(read, *arguments)


def read_once_per_survey[Result](read: Callable[..., Result], *arguments: Hashable) -> Result:
    """Like `read_once`, for what is too large to keep for every process."""
    results = {} if (readings := _current.get()) is None else readings.of_this_survey
    if (key := (read, arguments)) not in results:
        results[key] = read(*arguments)
    result: Result = results[key]
    return result


def shared_cpu_s() -> float:
    """What the shared readings have cost so far.  A survey that is repeated alone would have to pay that too."""
    return 0.0 if (readings := _current.get()) is None else readings.cpu_s


def possible_holders(keys_of: KeysOfProcess, wanted: AbstractSet[Hashable]) -> Iterator[int]:
    """The processes for which `keys_of` may give one of `wanted`.  The caller must examine each.

    Without shared readings, these are all processes.  A key may have thousands of holders, so the caller should
    remove it from `wanted` once it has found one.
    """
    if wanted:
        yield from _all_pids() if (readings := _current.get()) is None else readings.holders(keys_of, wanted)


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _keys(keys_of: KeysOfProcess, pid: int) -> frozenset[Hashable]:
    with contextlib.suppress(OSError, ProcessGone):  # it has ended
        return frozenset(keys_of(pid))
    return frozenset()
