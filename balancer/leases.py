"""Leases: a node's reservation for one incoming process, granted against its current load.

A node whose gossiped load is stale and low would attract processes from all nodes at once. So the sender requests a
lease first, and the target counts granted leases as load. Unused leases expire, and their number is bounded.
"""

import msgspec

from balancer.memory import RESERVE

MAX_PENDING = 2  # arrivals under way at one time, unless each further one has a free CPU
RISE = 0.5  # how far the load may exceed the requester's estimate, in processes
LEASE_S = 30.0  # released earlier when the process arrives or the move is cancelled
MAX_LEASE_S = 120.0


class LeaseAsk(msgspec.Struct, frozen=True, gc=False):
    """A lease request for a process of `demand` CPUs and `rss_bytes`.

    `load_seen` is the requester's estimate of the target's load.
    """

    asker: int
    ask_id: int
    demand: float
    rss_bytes: float
    load_seen: float
    step: str = "load"
    hold_s: float = LEASE_S
    home: int = 0  # a node takes its own processes back even when it takes no guests
    landed: tuple[int, ...] = ()  # the requester's earlier leases whose processes have arrived, and may have ended


class Lease(msgspec.Struct, frozen=True, gc=False):
    """A granted lease, valid until `until` by this node's clock."""

    ask: LeaseAsk
    until: float


class LeaseBook:
    """The leases this node has granted, by (requesting node, request id)."""

    def __init__(self) -> None:
        self._leases: dict[tuple[int, int], Lease] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def reserved_load(self) -> float:
        """The load reserved for processes that have not arrived yet."""
        return sum(lease.ask.demand for lease in self._leases.values()) if self._leases else 0.0

    def reserved_bytes(self) -> float:
        """The memory reserved for processes that have not arrived yet."""
        return sum(lease.ask.rss_bytes for lease in self._leases.values()) if self._leases else 0.0

    def bytes_of(self, asker: int, ask_id: int) -> float:
        """The memory of one lease; 0 if there is none."""
        return lease.ask.rss_bytes if (lease := self._leases.get((asker, ask_id))) else 0.0

    def consider(
        self,
        ask: LeaseAsk,
        now: float,
        *,
        load: float,
        mem_free: float,
        mem_total: float,
        refuses: str,
        cpus: float = 1.0,
    ) -> str:
        """Grant the lease and return "", or return the reason for refusing.

        `load` and `mem_free` are the current values, including reservations.
        """
        self.expire(now)
        key = (ask.asker, ask.ask_id)
        if key in self._leases:
            return ""
        if refuses:
            return refuses
        if len(self._leases) >= MAX_PENDING and max(load, len(self._leases)) + 1 > cpus:
            return f"{len(self._leases)} processes are on their way here already"
        if not (0 <= ask.demand < 1e5 and 0 <= ask.rss_bytes < 1e16):
            return "the request has impossible values"
        if ask.step in ("load", "paging") and not load <= ask.load_seen + RISE:
            return f"its load is {load:.2f} processes now, not {ask.load_seen:.2f}"
        if ask.rss_bytes > mem_free - RESERVE * mem_total and ask.step not in ("drain", "paging"):
            return "its memory is short"
        hold_s = min(max(ask.hold_s, 1.0), MAX_LEASE_S) if ask.hold_s == ask.hold_s else LEASE_S
        self._leases[key] = Lease(ask, now + hold_s)
        return ""

    def release(self, asker: int, ask_id: int) -> bool:
        """Release a lease. Returns True if it existed."""
        return self._leases.pop((asker, ask_id), None) is not None

    def forget_node(self, asker: int) -> None:
        """Drop all leases of a node that is gone."""
        for key in [key for key in self._leases if key[0] == asker]:
            del self._leases[key]

    def expire(self, now: float) -> None:
        """Drop expired leases."""
        if self._leases:
            for key in [key for key, lease in self._leases.items() if lease.until <= now]:
                del self._leases[key]
