"""System V objects stay at home, because any process there may know an object's id.

A process that has a segment attached is refused.  The kernel does not list the users of a semaphore or a queue, so only
the last one is.  Any other may leave, and is recalled before its next call.  Its deputy keeps its SEM_UNDO adjustments.
Source of the columns: proc_sysvipc(5).
"""

from pathlib import Path
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.linux.libc import libc
from migrated.probe.maps import maps_lines
from migrated.probe.shared_readings import read_once
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from omprotocol.reason import Reason

_GETPID: Final = 11
_SEMAPHORES_MAX: Final = 256
"""How many semaphores of a set are asked for their last user."""


class SystemVCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        reasons = [Why.SYSTEM_V_MEMORY()] if any(map(_has_segment, self.pids)) else []
        return reasons + [
            Why.SYSTEM_V_USER(what=what) for what, users in read_once(_last_users).items() if users & self.pids
        ]


def _has_segment(pid: int) -> bool:
    try:
        return any(line.name.startswith("/SYSV") for line in maps_lines(pid, "/SYSV"))
    except OSError:
        return False  # it has ended


def _last_users() -> dict[str, set[int]]:
    """The PIDs of the processes that have used an object last, by the name of the kind of object."""
    semaphores = ((row["semid"], at) for row in _table("sem") for at in range(min(row["nsems"], _SEMAPHORES_MAX)))
    return {
        "semaphore": {libc.semctl(identifier, at, _GETPID) for identifier, at in semaphores},
        "message queue": {row[column] for row in _table("msg") for column in ("lspid", "lrpid")},
    }


def _table(name: str) -> list[dict[str, int]]:
    try:
        columns, *lines = (line.split() for line in Path(f"/proc/sysvipc/{name}").read_text().splitlines())
    except FileNotFoundError:
        return []  # a kernel without System V objects
    return [dict(zip(columns, map(int, line), strict=False)) for line in lines]


SYSTEM_V = Resource("sysv", SystemVCheck)
