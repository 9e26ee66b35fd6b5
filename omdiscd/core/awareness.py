"""The local health score, which lengthens this node's failure-detection timeouts.

A node that is slow or loses datagrams misses replies and would declare healthy members dead. Its score rises with each
sign of that and multiplies its timeouts. Source: the Lifeguard paper (arXiv 1707.00788), section IV-A.
"""

SCORE_MAX = 8
"""Highest score, and so the most that timeouts are multiplied with."""
RECOVERY_S = 30.0
"""The score falls by one after this long without a late timer or a false suspicion."""


class Awareness:
    """The score, 0 (healthy) to SCORE_MAX."""

    def __init__(self, now: float) -> None:
        self.score = 0
        self._last_sign = now

    @property
    def factor(self) -> int:
        """The multiplier for timeouts, 1 to SCORE_MAX. A score of 1 has no effect, since one event may be chance."""
        return max(1, self.score)

    def bad_sign(self, now: float, weight: int = 1) -> None:
        """Raise the score after a late timer or a false suspicion."""
        self.score = min(SCORE_MAX, self.score + weight)
        self._last_sign = now

    def tick(self, now: float) -> None:
        """Let the score fall with time."""
        if self.score and now - self._last_sign >= RECOVERY_S:
            self.score -= 1
            self._last_sign = now
