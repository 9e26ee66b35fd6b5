"""Output that home keeps back until the next recovery point, so that a recovery can drop it.  Pure.

Source: Cully et al., Remus (NSDI 2008).

A job can also wait for an answer without sleeping.  An input that arrives right after held output was passed on
suggests that.  The job's output is then not held for a while, in proportion to the time that it has lost.
"""

from typing import Final

HELD_BYTES_MAX: Final = 192 << 10
"""Held output is not acknowledged.  This stays below the window of a relay, so that holding never blocks the writer."""
HELD_ITEMS_MAX: Final = 16384
_SETTLING_S: Final = 0.1
ANSWER_S: Final = 1.0


class HeldOutput[Item]:
    """The held messages of one job, in order.  Times are seconds on one clock."""

    def __init__(self) -> None:
        self._items: list[Item] = []
        self._size_bytes = 0
        self._since_s = self._released_s = self._unanswered_s = 0.0
        self._had_input = False

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: Item, size_bytes: int, now_s: float) -> bool:
        """Hold `item`.  Returns False, without taking it, if it does not fit."""
        if self._size_bytes + size_bytes > HELD_BYTES_MAX or len(self._items) >= HELD_ITEMS_MAX:
            return False
        if not self._items:
            self._since_s, self._had_input = now_s, False
        self._items.append(item)
        self._size_bytes += size_bytes
        return True

    def wants_point(self, now_s: float) -> bool:
        """Whether to take a point for it.  Not at once: a job that has printed is often about to exit, or to sleep."""
        return bool(self._items) and now_s - self._since_s >= _SETTLING_S

    def take(self, now_s: float) -> list[Item]:
        """Return all items, to be passed on or dropped."""
        items, self._items, self._size_bytes = self._items, [], 0
        if items:
            self._released_s, self._unanswered_s = now_s, 0.0 if self._had_input else now_s - self._since_s
        return items

    def note_input(self, now_s: float) -> float:
        """The job is sent input.  If that looks like an answer to held output, returns how long that was held; else 0.

        It does if no input came while the output was held, and this comes soon after the release.
        """
        held_s, self._unanswered_s, self._had_input = self._unanswered_s, 0.0, True
        return held_s if now_s - self._released_s < ANSWER_S else 0.0
