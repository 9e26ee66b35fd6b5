"""The arithmetic of CPU time over moves.  Pure.

A kernel counts what was used on it and cannot be told of more.  So at every place a process has an *account*: what it
has used in all, less what the kernel there has counted.  Processes and threads go by the numbers they see themselves.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Annotated, Final

import msgspec

MOST_NS: Final = 1 << 61
"""73 years.  Sums stop here, so that they fit a register whatever a process or its host says."""
Nanoseconds = Annotated[int, msgspec.Meta(ge=0, le=MOST_NS)]


class Times(msgspec.Struct, frozen=True, array_like=True):
    """CPU time as getrusage(2) divides it, and as the CPU clock tells it.  Sums and differences stay in range."""

    user_ns: Nanoseconds = 0
    system_ns: Nanoseconds = 0
    clock_ns: Nanoseconds = 0

    @classmethod
    def within_range(cls, values_ns: Iterable[int]) -> Times:
        """The nearest times that can be to these three numbers."""
        return cls(*(min(max(value, 0), MOST_NS) for value in values_ns))

    @property
    def values_ns(self) -> tuple[int, int, int]:
        """The fields in their order."""
        return self.user_ns, self.system_ns, self.clock_ns

    def __add__(self, other: Times) -> Times:
        return self.within_range(a + b for a, b in zip(self.values_ns, other.values_ns, strict=True))

    def __sub__(self, other: Times) -> Times:
        return self.within_range(a - b for a, b in zip(self.values_ns, other.values_ns, strict=True))


NO_TIME: Final = Times()


class Used(msgspec.Struct, frozen=True):
    """By one process: itself, the children that it has waited for, and each of its living threads."""

    own: Times = NO_TIME
    children: Times = NO_TIME
    threads: dict[int, Times] = {}


class Account(Used, frozen=True):
    """What a kernel lacks of that.  `owed`: by child, what it will lack once that has been waited for."""

    owed: dict[int, Times] = {}

    @classmethod
    def between(cls, used: Used, counted: Used, owed: dict[int, Times]) -> Account:
        """The account of who has `used` so much where the kernel has `counted` so much."""
        threads = {tid: used.threads.get(tid, NO_TIME) - times for tid, times in counted.threads.items()}
        return cls(used.own - counted.own, used.children - counted.children, threads, owed)

    @property
    def total(self) -> Times:
        """What the parent of this process is owed for it."""
        return sum(self.owed.values(), self.own + self.children)

    def added_to(self, counted: Used) -> Used:
        """What was used in all."""
        threads = {tid: times + self.threads.get(tid, NO_TIME) for tid, times in counted.threads.items()}
        return Used(counted.own + self.own, counted.children + self.children, threads)

    def settled(self, children: Container[int]) -> Account:
        """The same when only these `children` have not been waited for yet."""
        paid = sum((times for pid, times in self.owed.items() if pid not in children), self.children)
        return Account(self.own, paid, self.threads, {pid: t for pid, t in self.owed.items() if pid in children})

    def credited(self, child: int, more: Times) -> Account:
        """The same with so much `more` owed for `child`."""
        return msgspec.structs.replace(self, owed=self.owed | {child: self.owed.get(child, NO_TIME) + more})
