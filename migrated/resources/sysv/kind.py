"""The resource kind for System V IPC objects that only the tree uses.

They move in CRIU's images, and home then removes its own.  CRIU does not save SEM_UNDO adjustments, so these travel in
a section.  For a restore in place, the host describes the objects and the deputies create them again.
"""

from __future__ import annotations

from migrated.probe.sysv_ipc import own_queues, own_semaphores, shared_memory_reasons
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.sysv.guest_side import GuestSystemV
from migrated.resources.sysv.home_side import HomeSystemV
from omprotocol.reason import Reason


class SystemVCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        facts = [one.facts for one in tree]
        return [*shared_memory_reasons(self.pids), *own_semaphores(facts).reasons, *own_queues(facts).reasons]


SYSTEM_V = Resource("sysv", SystemVCheck, HomeSystemV, GuestSystemV)
