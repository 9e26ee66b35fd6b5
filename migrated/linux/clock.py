"""The clocks that leases and time namespaces are based on."""

from __future__ import annotations

import time


def now() -> float:
    """Seconds on a clock that counts suspended time too."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def uptimes_ns() -> tuple[int, int]:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC), time.clock_gettime_ns(time.CLOCK_BOOTTIME)
