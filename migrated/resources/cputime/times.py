"""Arithmetic for carrying a process's CPU time across moves.  Pure.

A kernel counts only the time used under it, and its counters cannot be set.  So on every node a process has an
*account*: its total CPU time minus what the local kernel has counted.  Process and thread ids are those of the
process's own PID namespace.
"""

from collections.abc import Container, Iterable
from typing import Annotated, Final

import msgspec

MAX_NS: Final = 1 << 61
"""73 years.  Sums saturate here, so that they fit a register whatever a process or its host reports."""
Nanoseconds = Annotated[int, msgspec.Meta(ge=0, le=MAX_NS)]


class Times(msgspec.Struct, frozen=True, array_like=True):
    """User and system time as in getrusage(2), and the CPU clock's reading.  Sums and differences saturate."""

    user_ns: Nanoseconds = 0
    system_ns: Nanoseconds = 0
    clock_ns: Nanoseconds = 0

    @classmethod
    def within_range(cls, values_ns: Iterable[int]) -> Times:
        """Build Times from three numbers, each clamped to the valid range."""
        return cls(*(min(max(value, 0), MAX_NS) for value in values_ns))

    @property
    def values_ns(self) -> tuple[int, int, int]:
        """The three fields as a tuple."""
        return self.user_ns, self.system_ns, self.clock_ns

    def __add__(self, other: Times) -> Times:
        return self.within_range(a + b for a, b in zip(self.values_ns, other.values_ns, strict=True))

    def __sub__(self, other: Times) -> Times:
        return self.within_range(a - b for a, b in zip(self.values_ns, other.values_ns, strict=True))


NO_TIME: Final = Times()


class CpuUsage(msgspec.Struct, frozen=True):
    """The CPU time of one process: its own, that of the children it has reaped, and that of each living thread."""

    own: Times = NO_TIME
    children: Times = NO_TIME
    threads: dict[int, Times] = {}


class Account(CpuUsage, frozen=True):
    """The part of a process's CPU time that the local kernel has not counted.

    `owed`: by child, the time that the kernel will also be missing once that child has been reaped.
    """

    owed: dict[int, Times] = {}

    @classmethod
    def between(cls, used: CpuUsage, counted: CpuUsage, owed: dict[int, Times]) -> Account:
        """Build an account: the total time `used`, minus the time that the local kernel has `counted`."""
        threads = {tid: used.threads.get(tid, NO_TIME) - times for tid, times in counted.threads.items()}
        return cls(used.own - counted.own, used.children - counted.children, threads, owed)

    @property
    def total(self) -> Times:
        """The uncounted time to add to the parent's account when this process is reaped."""
        return sum(self.owed.values(), self.own + self.children)

    def added_to(self, counted: CpuUsage) -> CpuUsage:
        """The total CPU time: this account plus what the kernel has `counted`."""
        threads = {tid: times + self.threads.get(tid, NO_TIME) for tid, times in counted.threads.items()}
        return CpuUsage(counted.own + self.own, counted.children + self.children, threads)

    def settled(self, children: Container[int]) -> Account:
        """A copy in which the time `owed` for children reaped since is added to the children's total.

        `children`: the PIDs of those not yet reaped.
        """
        paid = sum((times for pid, times in self.owed.items() if pid not in children), self.children)
        return Account(self.own, paid, self.threads, {pid: t for pid, t in self.owed.items() if pid in children})

    def credited(self, child: int, more: Times) -> Account:
        """A copy in which `more` is added to the time owed for `child`."""
        return msgspec.structs.replace(self, owed=self.owed | {child: self.owed.get(child, NO_TIME) + more})
