"""How much of a node its guests may take, and what the node therefore offers to others.  Pure.

A node with limits announces itself as a machine of that size, so that nodes of any release respect them.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

TOLERANCE_CPUS: Final = 0.5
EXCESS_S: Final = 3.0
"""How long guests may want too many processors before one must leave.  Short jobs end by themselves."""


class GuestUsage(NamedTuple):
    """The processors that some processes want, and their memory."""

    cpus: float = 0.0
    bytes: float = 0.0


NO_USAGE: Final = GuestUsage()


class Room(NamedTuple):
    """The size of a node, and how much of it is taken."""

    cpus: float
    load: float
    mem_total: float
    mem_free: float


class Allowance(msgspec.Struct, frozen=True):
    """The limits for all guests of a node together."""

    cpus: float = math.inf
    bytes: float = math.inf

    def offer(self, machine: Room, guests: GuestUsage) -> Room:
        """The part of `machine` that is for guests.  The node's own processes fill the rest first."""
        cpus, total = min(machine.cpus, self.cpus), min(machine.mem_total, self.bytes)
        load = max(machine.load - (machine.cpus - cpus), min(guests.cpus, machine.load))
        return Room(cpus, load, total, min(machine.mem_free, max(0.0, self.bytes - guests.bytes)))

    def refusal(self, guests: GuestUsage, newcomer: GuestUsage) -> str:
        """Why the node takes no further guest of this size, or ""."""
        if guests.cpus + newcomer.cpus > self.cpus + TOLERANCE_CPUS:
            return f"its guests may take only {self.cpus:g} of its processors (guest_cpus)"
        if guests.bytes + newcomer.bytes > self.bytes:
            return f"its guests may take only {self.bytes / 2**20:.0f} MiB (guest_memory_mib)"
        return ""


UNLIMITED: Final = Allowance()


def total_of(guests: Mapping[int, GuestUsage]) -> GuestUsage:
    """What these guests take together."""
    return GuestUsage(sum(one.cpus for one in guests.values()), sum(one.bytes for one in guests.values()))


class ExcessWatch:
    """Chooses the guests that must leave because they have grown beyond `allowance`."""

    def __init__(self, allowance: Allowance) -> None:
        self._allowance = allowance
        self._busy_since = math.inf

    def leaving(self, guests: Mapping[int, GuestUsage], now: float) -> list[int]:
        """The fewest of `guests`, by PID, without which the others keep to the limits."""
        most_cpus, staying = self._allowance.cpus + TOLERANCE_CPUS, dict(guests)
        self._busy_since = min(self._busy_since, now) if total_of(guests).cpus > most_cpus else math.inf
        while total_of(staying).bytes > self._allowance.bytes:
            del staying[max(staying, key=lambda pid: staying[pid].bytes)]
        while now - self._busy_since >= EXCESS_S and total_of(staying).cpus > most_cpus:
            del staying[max(staying, key=lambda pid: staying[pid].cpus)]
        return [pid for pid in guests if pid not in staying]
