"""The account of a node's memory: what was last measured, and what has been promised since.  Sizes are in bytes.

Gossip, leases, offers and returning jobs all draw on it, so that no two of them count on the same free memory.
"""

import math
from collections.abc import Hashable
from typing import Final

from balancer.leases import LeaseBook

MAX_RESERVATIONS: Final = 4096


class MemoryAccount:
    """Counts the leases in `leases`, and reservations for memory that is taken without a lease."""

    def __init__(self, leases: LeaseBook) -> None:
        self.total = 0.0
        self.used = 0.0
        self.spare_for_guests = math.inf
        """What guests can take at most, since they may have a limit of their own.  Without any promises."""
        self.asked = 0.0
        """What the processes here have asked for and do not use yet.  It keeps guests out, but is no shortage."""
        self._leases = leases
        self._reserved: dict[Hashable, tuple[float, float]] = {}  # the size, and until when

    def promised(self) -> float:
        """The memory that is not in use yet, but soon will be."""
        return self._leases.reserved_bytes() + sum(size for size, _ in self._reserved.values())

    def free(self) -> float:
        """What is neither used nor promised."""
        return max(0.0, self.total - self.used - self.promised())

    def free_for_guests(self) -> float:
        """How much more may be promised to guests."""
        return max(0.0, min(self.total - self.used - self.asked, self.spare_for_guests) - self.promised())

    def reserve(self, key: Hashable, size: float, until: float) -> None:
        """Promise memory.  This replaces an earlier reservation with the same key."""
        if key in self._reserved or len(self._reserved) < MAX_RESERVATIONS:
            self._reserved[key] = size, until

    def release(self, key: Hashable) -> None:
        """Drop a reservation, if there is one."""
        self._reserved.pop(key, None)

    def expire(self, now: float) -> None:
        """Drop the reservations and leases whose time is over."""
        self._leases.expire(now)
        if self._reserved:
            self._reserved = {key: entry for key, entry in self._reserved.items() if now < entry[1]}
