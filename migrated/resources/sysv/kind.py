"""The resource kind for System V IPC objects that only the tree uses.

They move in CRIU's images, and home then removes its own.  CRIU does not save SEM_UNDO adjustments, so these travel in
a section.  For a restore in place, the host describes the objects and the deputies create them again.
"""

from __future__ import annotations

from migrated.probe.sysv_ipc import attached_segments, own_queues, own_semaphores, shared_memory_reasons
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.sysv.guest_side import GuestSystemV
from migrated.resources.sysv.home_side import HomeSystemV
from omprotocol.reason import Reason


class SystemVCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        facts = [one.facts for one in tree]
        semaphores, queues = own_semaphores(facts), own_queues(facts)
        reasons = [*shared_memory_reasons(self.pids), *semaphores.reasons, *queues.reasons]
        doubts = semaphores.doubts + queues.doubts
        # A tree that takes objects along might leave behind others that it uses with them.
        if doubts and (semaphores.all or queues.all or attached_segments(self.pids)):
            reasons += doubts
        return reasons


SYSTEM_V = Resource("sysv", SystemVCheck, HomeSystemV, GuestSystemV)
