"""The suspicion timeout: how long a silent member stays suspect before it is declared dead.

It shrinks as other nodes confirm the suspicion. Source: the Lifeguard paper (arXiv 1707.00788), section IV-B: timeout =
max - (max - min) * log(c + 1) / log(k + 1).
"""

import math

CONFIRMATIONS_WANTED = 3
"""k in the formula: with this many confirmations the minimum timeout applies."""


def timeout_s(confirmations: int, min_s: float, max_s: float, wanted: int = CONFIRMATIONS_WANTED) -> float:
    """Return the total duration of a suspicion, between `min_s` and `max_s`.

    `wanted` is 0 if no other member could confirm; the minimum then applies.
    """
    if wanted <= 0:
        return min_s
    share = math.log(confirmations + 1) / math.log(wanted + 1)
    return max(min_s, max_s - (max_s - min_s) * share)


class Suspicion:
    """The suspicion of one member: when it began and which nodes have confirmed it."""

    def __init__(self, now: float) -> None:
        self.since = now
        self.is_told = False
        """Whether this node has announced the suspicion."""
        self._confirmed_by: set[int] = set()

    @property
    def is_news(self) -> bool:
        """Whether this node should announce the suspicion: not once it is confirmed, or every node would."""
        return not self.is_told and not self.is_confirmed

    @property
    def is_confirmed(self) -> bool:
        """Whether enough other nodes suspect the member to rule out a fault of this node."""
        return len(self._confirmed_by) >= CONFIRMATIONS_WANTED

    def confirm(self, node: int) -> None:
        """Count a confirmation by `node`. Each node counts once, up to CONFIRMATIONS_WANTED nodes."""
        if not self.is_confirmed:
            self._confirmed_by.add(node)

    def is_over(self, now: float, min_s: float, max_s: float, others: int) -> bool:
        """Whether the member counts as dead by now, when `others` further members could have confirmed."""
        wanted = min(CONFIRMATIONS_WANTED, others)
        return now - self.since >= timeout_s(len(self._confirmed_by), min_s, max_s, wanted)
