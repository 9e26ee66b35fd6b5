"""Measures this node's CPU speed at the first start, and stores it in the state directory.

The fastest of several short loops, timed in CPU time and spread over a second, is used, so other load and CPU quotas
have little effect.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from balancer.speed import MAX_SPEED, MIN_SPEED, calibration_loop, speed_from_rounds

FILE = "measured-speed"
ROUNDS = 50_000
LOOPS = 24
PAUSE_S = 0.04


def kept_speed(state_dir: Path) -> int | None:
    """The stored speed in openMosix units, or None."""
    try:
        speed = int((state_dir / FILE).read_text())
    except (OSError, ValueError):
        return None
    return speed if MIN_SPEED <= speed <= MAX_SPEED else None


def estimate() -> int:
    """A rough speed from one loop, for use until `measure` finishes. Blocks for about 50 ms."""
    return speed_from_rounds(ROUNDS, _loop_s())


def measure(state_dir: Path) -> int:
    """Measure and store the speed; a failure to store is ignored. Blocks for a second, so run it in a thread."""
    speed = speed_from_rounds(ROUNDS, min(_loop_s() for _ in range(LOOPS)))
    draft = state_dir / f".{FILE}"
    try:
        draft.write_text(f"{speed}\n")
        os.replace(draft, state_dir / FILE)
    except OSError:
        pass  # the next start measures again
    return speed


def _loop_s() -> float:
    time.sleep(PAUSE_S)
    began = time.thread_time()
    calibration_loop(ROUNDS)
    return max(time.thread_time() - began, 1e-6)
