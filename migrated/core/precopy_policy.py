"""When pre-copy is worth it, and when its rounds end.  Pure."""

from collections.abc import Sequence
from typing import Final

SMALL_BYTES: Final = 32 << 20
"""A tree with less anonymous memory is frozen at once: a round takes an extra freeze and some round trips."""
AREA_BYTES: Final = 2 << 20
"""A mapping with fewer pages in use, such as the stack of a thread, is left for the freeze."""
ATTEMPTS: Final = 2
"""If a move has to be repeated, only this many of its attempts have rounds."""

# Why a move was stop-and-copy.  Users see these.
SMALL: Final = "the process is small"
STOPPED: Final = "the process is stopped"
UNTRACKED: Final = "its writes cannot be tracked"
TOO_FAST: Final = "it writes its memory faster than the link carries it"
SHARED: Final = "it has much shared or locked memory"
RECALLED: Final = "it was recalled"
GROWING: Final = "it grows, and its node is running out of memory"
RETRIED: Final = "earlier attempts failed"
NOT_IN_PLACE: Final = "its deputies have no room for the rounds"

_ROUNDS_MAX: Final = 8
_BRIEF_S: Final = 0.02
_SHRINK: Final = 0.7
_BUDGET: Final = 1.4
"""What the rounds may send, as a multiple of the memory.  With the last pass the total stays below 2.5."""


def is_another_round_useful(sent: Sequence[int], left_bytes: int, bytes_per_s: float) -> bool:
    """Whether to send `left_bytes` while the process runs.  `sent`: the size of each round so far."""
    return (
        len(sent) < _ROUNDS_MAX
        and bytes_per_s * _BRIEF_S < left_bytes <= _SHRINK * sent[-1]
        and sum(sent) + left_bytes <= _BUDGET * sent[0]
    )


def verdict(sent: Sequence[int], left_bytes: int) -> str:
    """After the rounds: why the move is stop-and-copy after all; empty if most memory stays out of the freeze."""
    if not any(sent):
        return UNTRACKED
    return TOO_FAST if left_bytes > sent[0] / 2 else ""
