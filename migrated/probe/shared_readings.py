"""Lets several surveys share what they read of the processes outside their trees.

A shared reading can be out of date, so it is for advice only.  The survey of a move shares nothing.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Hashable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from migrated.probe.status import ProcessVanished

_Result = TypeVar("_Result")
KeysOfProcess = Callable[[int], Iterable[Hashable]]


class SharedReadings:
    """Each thing is read when a survey first needs it.  For one thread at a time."""

    def __init__(self) -> None:
        self._results: dict[Hashable, Any] = {}
        self.cpu_s = 0.0
        """What the readings have cost so far."""

    def run(self, survey: Callable[[], _Result]) -> _Result:
        """Call `survey`, in which `read_once` and `possible_holders` use these readings."""
        token = _current.set(self)
        try:
            return survey()
        finally:
            _current.reset(token)

    def result(self, read: Callable[..., _Result], *arguments: Hashable) -> _Result:
        """What the first such call has returned."""
        if (key := (read, arguments)) not in self._results:
            began_s = time.thread_time()
            self._results[key] = read(*arguments)
            self.cpu_s += time.thread_time() - began_s
        result: _Result = self._results[key]
        return result


_current: Final[ContextVar[SharedReadings | None]] = ContextVar("shared_readings", default=None)


def read_once(read: Callable[[], _Result]) -> _Result:
    """The result of `read`, which may be shared, and so must not be changed."""
    return read() if (readings := _current.get()) is None else readings.result(read)


def shared_cpu_s() -> float:
    """What the shared readings have cost so far.  A survey that is repeated alone would have to pay that too."""
    return 0.0 if (readings := _current.get()) is None else readings.cpu_s


def possible_holders(keys_of: KeysOfProcess, wanted: AbstractSet[Hashable]) -> Iterator[int]:
    """The processes for which `keys_of` may give one of `wanted`.  The caller must examine each.

    Without shared readings, these are all processes.
    """
    readings = _current.get()
    for pid in read_once(_all_pids) if wanted else ():
        if readings is None or not wanted.isdisjoint(readings.result(_keys, keys_of, pid)):
            yield pid


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _keys(keys_of: KeysOfProcess, pid: int) -> frozenset[Hashable]:
    with contextlib.suppress(OSError, ProcessVanished):  # it has ended
        return frozenset(keys_of(pid))
    return frozenset()
