"""Replay protection: a sliding window that accepts each of a sender's datagrams once.

There is one window per (node, boot id). Counters may arrive out of order within the window; older ones are rejected.
Source: RFC 4303 section 3.4.3, with a window of 1024.
"""

WINDOW_BITS = 1024
"""How far datagrams may be reordered: 50 seconds at 20 datagrams a second."""

_MASK = (1 << WINDOW_BITS) - 1


class ReplayWindow:
    """The counters seen from one sender. All up to `floor` count as seen from the start."""

    def __init__(self, floor: int = 0) -> None:
        self._newest = floor
        self._seen = _MASK

    @property
    def newest(self) -> int:
        """The highest counter accepted."""
        return self._newest

    def accept(self, counter: int) -> bool:
        """Mark `counter` as seen. Returns False if it was seen before or is older than the window."""
        ahead = counter - self._newest
        if ahead > 0:
            self._seen = ((self._seen << ahead) | 1) & _MASK if ahead < WINDOW_BITS else 1
            self._newest = counter
            return True
        if ahead <= -WINDOW_BITS:
            return False
        bit = 1 << -ahead
        if self._seen & bit:
            return False
        self._seen |= bit
        return True
