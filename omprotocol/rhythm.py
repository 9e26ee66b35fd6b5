"""Aligns the periodic timers of a process to common beats, so that they share wake-ups.

A wake-up costs more than most polls. Each daemon has its own phase, so that several on one machine do not all poll and
decide at the same moment.
"""

import asyncio
import math
import os
import time

BEAT_S = 0.2
_EARLY_S = 0.002
"""uvloop's clock has millisecond resolution: a task woken just before a beat must not wait for the same beat again."""
PHASE_S = os.getpid() % 100 / 100


class Pace:
    """Stretches the periods of a daemon's bookkeeping for a while.  A node with a quota needs that time for jobs."""

    def __init__(self) -> None:
        self._factor, self._until_s = 1.0, 0.0

    def slow_down(self, factor: float, for_s: float) -> None:
        """Stretch all periods by `factor`, from now on for `for_s`."""
        self._factor, self._until_s = factor, time.monotonic() + for_s

    def is_slowed(self) -> bool:
        """Whether the time given to `slow_down` has not yet passed."""
        return time.monotonic() < self._until_s

    def of(self, every_s: float) -> float:
        """The period that is in force."""
        return every_s * self._factor if self.is_slowed() else every_s


PACE = Pace()
"""This process's.  The daemon slows it down while programs are placed."""


def shift_phase() -> None:
    """In a fork of the daemon: beat at other times, or the daemon's samples would find this process running."""
    global PHASE_S
    PHASE_S += BEAT_S / 8


def next_beat_s(now_s: float, every_s: float = BEAT_S) -> float:
    """The time of the first beat after `now_s`: a multiple of `every_s`, plus the phase."""
    return (math.floor((now_s - PHASE_S) / every_s) + 1) * every_s + PHASE_S


def until_beat_s(every_s: float) -> float:
    """The time from now until the next beat of period `every_s`."""
    now_s = asyncio.get_running_loop().time()
    return next_beat_s(now_s + _EARLY_S, every_s) - now_s


async def next_beat(every_s: float = BEAT_S) -> None:
    """Sleep until the next beat of period `every_s`."""
    await asyncio.sleep(until_beat_s(every_s))
