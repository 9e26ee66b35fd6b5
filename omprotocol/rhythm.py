"""A common beat for everything in a process that must look at something again and again.

A processor that is woken up costs more than most looks: whoever waits for the next beat wakes up with the others.
Each daemon has a phase of its own, or those of one machine would all look, and decide, at once.
"""

from __future__ import annotations

import asyncio
import math
import os

BEAT_S = 0.2
_EARLY_S = 0.002
"""The clock of uvloop counts milliseconds: who is woken a hair before a beat must not be woken for it again."""
PHASE_S = os.getpid() % 100 / 100


def next_beat_s(now_s: float, every_s: float = BEAT_S) -> float:
    """When it is, on the clock of `now_s`: a multiple of `every_s`, and the phase."""
    return (math.floor((now_s - PHASE_S) / every_s) + 1) * every_s + PHASE_S


async def next_beat(every_s: float = BEAT_S) -> None:
    """Wait for it."""
    now_s = asyncio.get_running_loop().time()
    await asyncio.sleep(next_beat_s(now_s + _EARLY_S, every_s) - now_s)
