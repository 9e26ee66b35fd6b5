"""Utilisability: the share of a node's CPUs that did useful work or stood ready for it.

openMosix shows 100 per CPU, less while the node waits for swapped pages, and divides loads by it, so that a paging node
appears more loaded. Here it is derived from PSI: the share of time in which processes stalled on memory.
"""

KEEP = 3 / 4  # openMosix: E = (3 E + new) / 4, once a second
FLOOR = 0.05  # so a thrashing node appears at most 20 times as loaded


def step(efficiency: float, memory_stall: float) -> float:
    """The filtered efficiency (0.05..1) after one second with `memory_stall` (0..1, PSI "some" for memory)."""
    useful = 1.0 - min(max(memory_stall, 0.0), 1.0)
    return max(FLOOR, KEEP * efficiency + (1 - KEEP) * useful)


def percent(efficiency: float, cpus: float) -> int:
    """Utilisability in openMosix's unit: 100 per CPU."""
    return round(100 * efficiency * cpus)
