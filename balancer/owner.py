"""Detects whether the owner of a lent workstation is using it. Pure."""

NOTICE_S = 2.0
"""How long load must last to count as the owner's activity; a single short command does not."""


class OwnerWatch:
    """The owner becomes active after NOTICE_S of load at or above `threshold`, and inactive after `quiet_s` without."""

    def __init__(self, threshold: float, quiet_s: float) -> None:
        self._threshold = threshold
        self._quiet_s = quiet_s
        self._loaded_since: float | None = None
        self._active_until = float("-inf")
        self.is_active = False

    def observe(self, load: float, now: float, *, is_at_keyboard: bool = False) -> None:
        """Record the load of the machine's local processes, in CPUs.  An owner at the keyboard is active meanwhile."""
        if load < self._threshold:
            self._loaded_since = None
        elif self._loaded_since is None:
            self._loaded_since = now
        elif now - self._loaded_since >= NOTICE_S:
            self._active_until = now + self._quiet_s
        self.is_active = is_at_keyboard or now < self._active_until
