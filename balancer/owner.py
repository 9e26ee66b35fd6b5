"""Whether the owner of a lent workstation is using it. Pure."""

from __future__ import annotations

NOTICE_S = 2.0
"""Shorter load, such as that of a single command, does not count."""


class OwnerWatch:
    """The owner is active once the load has been `threshold` or more for NOTICE_S, and until that has not happened
    for `quiet_s`.
    """

    def __init__(self, threshold: float, quiet_s: float) -> None:
        self._threshold = threshold
        self._quiet_s = quiet_s
        self._loaded_since: float | None = None
        self._active_until = float("-inf")
        self.is_active = False

    def observe(self, load: float, now: float) -> None:
        """Take the load of the machine's own processes, in CPUs."""
        if load < self._threshold:
            self._loaded_since = None
        elif self._loaded_since is None:
            self._loaded_since = now
        elif now - self._loaded_since >= NOTICE_S:
            self._active_until = now + self._quiet_s
        self.is_active = now < self._active_until
