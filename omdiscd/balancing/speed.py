"""Measures this node's CPU speed, and stores it in the state directory.

The fastest of several short loops, timed in CPU time and spread over a second, is used, so CPU quotas have little
effect. A busy sibling thread or hypervisor can still slow a whole measurement. So it is repeated, and the highest
result counts.

The intervals double from a minute to six hours. No measurement is made while programs are placed.
"""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

from balancer.speed import MAX_SPEED, MIN_SPEED, calibration_loop, speed_from_rounds
from omprotocol.atomic_file import replace_file
from omprotocol.rhythm import PACE

FILE = "measured-speed"
ROUNDS = 50_000
LOOPS = 24
PAUSE_S = 0.04
FIRST_REPEAT_S, LONGEST_REPEAT_S = 60.0, 6 * 3600.0
"""The time between two measurements doubles from the one to the other."""
NOISE = 0.05
"""A result must exceed the stored one by this fraction to replace it."""


def kept_speed(state_dir: Path) -> int | None:
    """The stored speed in openMosix units, or None."""
    try:
        speed = int((state_dir / FILE).read_text())
    except OSError, ValueError:
        return None
    return speed if MIN_SPEED <= speed <= MAX_SPEED else None


def estimate() -> int:
    """A rough speed from one loop, for use until `measure` finishes. Blocks for about 50 ms."""
    return speed_from_rounds(ROUNDS, _loop_s())


def measure(state_dir: Path) -> int:
    """Measure, and return and store the highest speed so far; a failure to store is ignored. Blocks for a second."""
    speed, kept = speed_from_rounds(ROUNDS, min(_loop_s() for _ in range(LOOPS))), kept_speed(state_dir)
    if kept is not None and speed <= kept * (1 + NOISE):
        return kept
    try:
        replace_file(state_dir / FILE, f"{speed}\n".encode())
    except OSError:
        pass  # the next start measures again
    return speed


async def keep_measuring(state_dir: Path, speed_is: Callable[[int], None]) -> None:
    """Measure now and then until cancelled, at once if no speed is stored. Passes each higher speed to `speed_is`."""
    highest, pause_s = kept_speed(state_dir) or 0, FIRST_REPEAT_S
    if highest:
        await asyncio.sleep(pause_s)
    while True:
        while highest and PACE.is_slowed():  # it would take time from placed jobs, and they from it
            await asyncio.sleep(FIRST_REPEAT_S)
        if (speed := await asyncio.to_thread(measure, state_dir)) > highest:
            speed_is(highest := speed)
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, LONGEST_REPEAT_S)


def _loop_s() -> float:
    time.sleep(PAUSE_S)
    began = time.thread_time()
    calibration_loop(ROUNDS)
    return max(time.thread_time() - began, 1e-6)
