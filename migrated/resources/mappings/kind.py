"""The resource kind for shared mappings of files.  Two nodes cannot share their pages.

So a tree has such a mapping on a host only while no other process uses the file, or while all only read it.
"""

from migrated.core.reasons.staying import Why
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from migrated.probe.file_users import is_below_mfs, is_used_outside, mapped_files
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.mappings.guest_side import GuestMappings
from migrated.resources.mappings.home_side import BELOW_MFS, HomeMappings
from migrated.resources.mappings.placed_home import PlacerMappings
from migrated.resources.mappings.placed_host import PlacedMappings
from omprotocol.reason import Reason


class MappingsCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        """Semaphores and dormant memory are left to their own kinds, which keep them at home."""
        dormant = tree[0].dormant_files
        mapped = {
            file: one for file, one in mapped_files(self.pids).items() if not (one.is_semaphore or file in dormant)
        }
        if is_used_outside({file: one.is_writable for file, one in mapped.items()}, self.pids):
            return [Why.SHARED_MEMORY()]
        if any(is_below_mfs(tree[0].facts.pid, device) for device in {device for device, _ in mapped}):
            return [BELOW_MFS]
        if mapped and not kernel_features.has(Feature.OPEN_PERMISSION):
            return [Why.NO_FANOTIFY()]
        return []


MAPPINGS = Resource(
    "mappings", MappingsCheck, HomeMappings, GuestMappings, placer=[PlacerMappings], placed=per_job(PlacedMappings)
)
