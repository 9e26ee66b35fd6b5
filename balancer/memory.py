"""The memory model of a node, in bytes.

When more than the fraction `USABLE` is in use, every process is slowed by the factor `THRASH` (from Amir et al.).
"""

from __future__ import annotations

MB = 1 << 20
"""The unit in which memory is shown, as in mosmon and mtop."""
USABLE = 0.95
RESERVE = 0.05  # 1 - USABLE
THRASH = 10.0
FORESIGHT_S = 3.0  # memory growth is extrapolated this far: about the duration of a move


def slowdown(used_bytes: float, total_bytes: float) -> float:
    """By how much every process of the node is slowed: 1, or THRASH once memory is short."""
    return THRASH if used_bytes > USABLE * total_bytes else 1.0


def shortage_bytes(used_bytes: float, total_bytes: float) -> float:
    """How much has to leave the node for it to stop thrashing; 0 when nothing has to."""
    return max(0.0, used_bytes - USABLE * total_bytes)


def fits(rss_bytes: float, free_bytes: float, total_bytes: float) -> bool:
    """True if the node still has its reserve (5 %) free after taking a process of this size."""
    return rss_bytes <= free_bytes - RESERVE * total_bytes
