"""Processor speed and the yardstick, in openMosix's units.

15000 is the standard processor (a 1 GHz Pentium III, 1992 BogoMIPS). The speed is that of one CPU, not of the node.
This package computes with relative speeds (1.0 = standard) and uses openMosix's integers only at its interfaces. The
caller times the calibration loop; this module never reads a clock.
"""

STANDARD_SPEED = 15000
MAX_SPEED = 65535  # openMosix: "Computer Too Fast! Time to Update Standard-Speed."
MIN_SPEED = 1

# Rounds per second of `calibration_loop` on the standard processor. Set on an undisturbed EPYC of 5200 BogoMIPS
# (CPython 3.11), which by openMosix's rule (proportional to BogoMIPS) has to come out near 39000.
STANDARD_ROUNDS_PER_S = 8.5e6


def calibration_loop(rounds: int) -> int:
    """Run `rounds` rounds of integer arithmetic for the caller to time. The result is meaningless."""
    x = 1
    for _ in range(rounds):
        x = (x * 1103515245 + 12345) & 0x7FFFFFFF
    return x


def clamp_speed(speed: float) -> int:
    """The nearest speed openMosix accepts, MIN_SPEED..MAX_SPEED."""
    return max(MIN_SPEED, min(MAX_SPEED, round(speed)))


def speed_from_rounds(rounds: int, cpu_s: float) -> int:
    """Speed of a CPU that did `rounds` rounds of `calibration_loop` in `cpu_s` CPU seconds (> 0)."""
    if cpu_s <= 0:
        raise ValueError("the calibration loop took no time")
    return clamp_speed(STANDARD_SPEED * rounds / cpu_s / STANDARD_ROUNDS_PER_S)


def relative_speed(speed: int) -> float:
    """Convert an openMosix speed to a relative one: 1.0 for the standard processor."""
    return speed / STANDARD_SPEED
