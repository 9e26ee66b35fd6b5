"""The memory model of a node, in bytes.

When more than the fraction `USABLE` is in use, every process is slowed by the factor `THRASH` (from Amir et al.).
"""

MB = 1 << 20
"""The unit in which memory is shown, as in mosmon and mtop."""
USABLE = 0.95
RESERVE = 0.05  # 1 - USABLE
THRASH = 10.0
FORESIGHT_S = 3.0  # memory growth is extrapolated this far: about the duration of a move
GROWING_PER_S = 1 * MB  # slower growth leaves time enough for a move


def slowdown(used_bytes: float, total_bytes: float) -> float:
    """By how much every process of the node is slowed: 1, or THRASH once memory is short."""
    return THRASH if used_bytes > USABLE * total_bytes else 1.0


def shortage_bytes(used_bytes: float, total_bytes: float) -> float:
    """How much has to leave the node for it to stop thrashing; 0 when nothing has to."""
    return max(0.0, used_bytes - USABLE * total_bytes)


def room_needed(rss_bytes: float, soon_bytes: float, *, emergency: bool, asked_bytes: float = 0.0) -> float:
    """What a target must have free for a process that is expected to grow by `soon_bytes`.

    In an `emergency` a part of that must do. A process that grows fast would otherwise fit nowhere.
    Only then may the target have less than the `asked_bytes` that its user has named.
    """
    return rss_bytes + min(soon_bytes, rss_bytes / 2) if emergency else max(rss_bytes + soon_bytes, asked_bytes)


def fits(rss_bytes: float, free_bytes: float, total_bytes: float) -> bool:
    """True if the node still has its reserve (5 %) free after taking a process of this size."""
    return rss_bytes <= free_bytes - RESERVE * total_bytes
