"""Notices between two ticks that the node's memory is running out.  Jobs can take it all in less than a tick."""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from balancer.node import BalancerCore
from balancer.pauses import is_running_out, room_to_grow
from migrated.memory.free_memory import lasts_s
from omdiscd.balancing.capacity import Capacity
from omprotocol.rhythm import next_beat

_SHORTEST_S, _LONGEST_S = 0.04, 1.0
_BEAT_S: Final = 0.25
"""That of the looks for new processes.  It is often enough while nothing runs."""
_SMOOTHING_S: Final = 0.15
_REST_PER_TICK: Final = 2
"""Limits the CPU time of the ticks if the growth goes on, because it is not that of jobs."""


class MemoryWatch:
    """Looks again before the free memory could be used up, and calls `tick` while it is running out."""

    def __init__(self, core: BalancerCore, capacity: Capacity, tick: Callable[[], None]) -> None:
        self._core = core
        self._capacity = capacity
        self._tick = tick
        self._used_bytes, self._looked_at = math.inf, -math.inf
        self._room_bytes = math.inf
        self.growth_per_s = 0.0
        """Of the memory in use, in bytes."""

    @property
    def is_running_out(self) -> bool:
        """As of the last look."""
        return self._core.pauses.is_on and is_running_out(self._room_bytes, self.growth_per_s)

    def look(self, now: float) -> tuple[float, float]:
        """Measure (total, used) memory in bytes."""
        self._capacity.look(now)
        total, used = self._capacity.memory()
        self._room_bytes = room_to_grow(total - used - self._core.memory.promised(), total)
        if (elapsed_s := now - self._looked_at) >= _SHORTEST_S / 2:
            if elapsed_s < math.inf:
                change = (used - self._used_bytes) / elapsed_s - self.growth_per_s
                self.growth_per_s = max(0.0, self.growth_per_s + change * -math.expm1(-elapsed_s / _SMOOTHING_S))
            self._used_bytes, self._looked_at = used, now
        return total, used

    async def run(self) -> None:
        """Watch until cancelled."""
        core = self._core
        while True:
            wait_s = _LONGEST_S
            if core.pauses.is_on:
                self.look(time.monotonic())
                wait_s = min(max(_SHORTEST_S, lasts_s(self._room_bytes, core.settings.cpus)), _LONGEST_S)
            if self.is_running_out:
                before_s = time.thread_time()
                self._tick()
                await asyncio.sleep(max(_SHORTEST_S, _REST_PER_TICK * (time.thread_time() - before_s)))
            elif wait_s < _BEAT_S and (core.processes.tracked or self.growth_per_s * wait_s > 1 << 20):
                await asyncio.sleep(wait_s)
            else:
                await next_beat(_LONGEST_S if wait_s >= _LONGEST_S else _BEAT_S)
