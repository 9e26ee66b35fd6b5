"""Derives `NodeFacts` from gossiped load entries, so that a table of all nodes needs no queries. Pure.

Also computes the flags that the daemon adds to its entry: two switches that the balancer ignores, and a migration
counter from which other nodes see that there are new moves.
"""

from dataclasses import dataclass

from balancer.load import openmosix_load
from balancer.vector import BLOCK, COUNT_SHIFT, COUNTS, DRAINING, LSTAY, NOMFS, QUIET, STAY, STOPPED, LoadEntry
from omdiscd.admin.nodes import NodeFacts
from omdiscd.core import admin_status
from omdiscd.core.admin import AdminSettings

_STATUS = (
    (BLOCK, admin_status.BLOCK),
    (DRAINING, admin_status.BLOCK),
    (STAY, admin_status.STAY),
    (LSTAY, admin_status.LSTAY),
    (QUIET, admin_status.QUIET),
    (NOMFS, admin_status.NOMFS),
    (STOPPED, admin_status.STOPPED),
)


@dataclass(frozen=True, slots=True)
class Heard:
    """A node's gossiped facts, their time by our monotonic clock, and its migration count modulo COUNTS."""

    facts: NodeFacts
    born: float
    moves: int


def added_flags(settings: AdminSettings, moves: int) -> int:
    """The flag bits that the daemon adds to its load entry."""
    return settings.nomfs * NOMFS | settings.stopped * STOPPED | moves % COUNTS << COUNT_SHIFT


def heard_of(entry: LoadEntry, born: float) -> Heard:
    """Convert a valid load entry. It holds only one figure for free memory, so `rmem` equals `mem`."""
    status = admin_status.CONFIGURED | admin_status.UP
    for flag, bit in _STATUS:
        status |= bit if entry.flags & flag else 0
    facts = NodeFacts(
        load=round(openmosix_load(entry.load, entry.speed, entry.cpus)),
        speed=entry.speed,
        cpus=max(1, round(entry.cpus)),
        util=entry.utilisability,
        mem=int(entry.mem_free),
        rmem=int(entry.mem_free),
        tmem=int(entry.mem_total),
        status=status,
    )
    return Heard(facts, born, entry.flags >> COUNT_SHIFT)
