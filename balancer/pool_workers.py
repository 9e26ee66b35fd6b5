"""Finds the pool workers that cost their home more than they compute on their hosts.

Home spends CPU time on each task of a worker that is away.  Such a worker may also hold the lock of the pool's queue
while its messages cross the network.  Its siblings then wait, and home's processors are idle.  Short tasks can make
the whole pool several times slower in this way, so a worker is judged after every few tasks.
"""

from collections.abc import Iterable
from typing import NamedTuple

from balancer.core_state import CoreState
from balancer.events import AwaySample, LockSample
from balancer.reasons import RanSlower
from balancer.starts.admission import placers_for
from omprotocol.reason import Reason

LEAST_WINDOW_S = 0.4
LEAST_TURNS = 4  # a task takes two turns, so a window contains the CPU time of at least one whole task
LONG_TRANSFER_S = 0.5  # this much time with a lock ends a window early, if the last window had less CPU time
RECENT_S = 2.0  # an older window says nothing about the locks now
CONTENDED = 0.5  # if the locks are held for less of the time, idle processors have another cause
LEAST_COST = 0.05  # in processors; less is within the error of the measurement
BUSY_PLACER = 0.5  # in processors; the share of one of its many workers may be below LEAST_COST


class _Reading(NamedTuple):
    """The start of a window. `earlier_cpu_s`: the worker's CPU time in the window before."""

    node: int
    locks: LockSample
    serving_s: float
    at: float
    earlier_cpu_s: float


class _Window(NamedTuple):
    """What a worker did between two readings, in seconds per second."""

    computed: float
    served: float
    held: float
    ended_at: float


class PoolWorkers:
    """Follows the processes away that use locks of this node. A component of `Returns`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core
        self._starts: dict[int, _Reading] = {}
        self._windows: dict[int, _Window] = {}
        self.held_up: set[int] = set()
        """The workers that have got no turns lately, while others have held the locks for most of the time."""

    def too_costly(self, away: Iterable[AwaySample], now: float) -> dict[int, Reason]:
        """Take a tick's samples. Returns, by PID, why each of the workers that do not pay should come home."""
        workers = {one.pid: one for one in away if one.locks is not None and not one.has_children}
        self._starts = {pid: start for pid, start in self._starts.items() if pid in workers}
        ended = {pid: window for pid, one in workers.items() if (window := self._end_window(one, now - one.age_s))}
        self._windows = {pid: one for pid, one in self._windows.items() if now - one.ended_at < RECENT_S} | ended
        held = sum(window.held for window in self._windows.values())
        idle_per_held = self._idle_cpus() / held if held >= CONTENDED else 0.0
        self.held_up = workers.keys() - self._windows.keys() if held >= CONTENDED else set()
        placed = sum(one.is_placed for one in workers.values())
        least_if_placed = min(LEAST_COST, BUSY_PLACER * placers_for(self._core.settings.cpus) / max(1, placed))
        reasons = {}
        for pid, window in ended.items():
            cost = window.served + idle_per_held * window.held
            if cost > max(window.computed, least_if_placed if workers[pid].is_placed else LEAST_COST):
                reasons[pid] = RanSlower.SLOWER_BY_TASKS(
                    node=workers[pid].node, computed=f"{window.computed:.2f}", cost=f"{cost:.2f}"
                )
        return reasons

    def _end_window(self, sample: AwaySample, read_at: float) -> _Window | None:
        """If the worker has done enough since its window began, return that window and begin the next."""
        locks, start, host = sample.locks, self._starts.get(sample.pid), self._core.gossip.table.get(sample.node)
        assert locks is not None
        reading = _Reading(sample.node, locks, sample.serving_s, read_at, locks.cpu_s)
        if start is None or host is None or start.node != sample.node:
            self._starts[sample.pid] = reading
            return None
        window_s, cpu_s, held_s = read_at - start.at, locks.cpu_s - start.locks.cpu_s, locks.held_s - start.locks.held_s
        is_complete = locks.turns - start.locks.turns >= LEAST_TURNS
        if window_s < LEAST_WINDOW_S or not (is_complete or held_s > max(LONG_TRANSFER_S, start.earlier_cpu_s)):
            return None
        self._starts[sample.pid] = reading._replace(earlier_cpu_s=cpu_s)
        return _Window(
            computed=cpu_s * host[0].speed / self._core.settings.speed / window_s,
            served=(sample.serving_s - start.serving_s) / window_s,
            held=held_s / window_s,
            ended_at=read_at,
        )

    def _idle_cpus(self) -> float:
        used = sum(tracked.cpu_share for tracked in self._core.processes.tracked.values())
        return max(0.0, self._core.settings.cpus - used)
