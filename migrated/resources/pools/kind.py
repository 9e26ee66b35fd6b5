"""The resource kind for named POSIX semaphores that processes outside the tree use too.

If a full pipe holds up a sem_post(3) for two seconds, the process is brought home, because the output that it waits for
may be another thread's.  Unnamed semaphores in shared memory are ordinary shared memory.
"""

import contextlib

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.cached_stat import stat_cached
from migrated.patcher.library import merged_glibc
from migrated.probe.fds import Descriptor
from migrated.probe.maps import MapsLine, read_layout
from migrated.probe.status import ProcessStatus
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.pools.guest_side import GuestSemaphores
from migrated.resources.pools.home_side import HomeSemaphores
from migrated.resources.pools.placed_home import PlacerSemaphores
from migrated.resources.pools.placed_host import set_up_pools
from migrated.resources.pools.semaphores.hooks import NO_LIBRARY
from migrated.resources.pools.semaphores.mappings import SEMAPHORE_BYTES, file_id, mapped_elsewhere, semaphores_of
from omprotocol.reason import NO_REASON, Reason


class SemaphoresCheck(Check):
    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        """Refuse a process that shares a semaphore and might reach it otherwise than through the hooks."""
        lines = semaphores_of(facts.pid)
        with contextlib.suppress(ProcessGone, FileNotFoundError, ProcessLookupError):  # it has ended, or closed one
            has_library = not lines or merged_glibc(read_layout(facts.pid)) is not None
            reasons = {
                file_id(line): reason
                for line in lines
                if (reason := _obstacle(facts.pid, line, descriptors) or (NO_REASON if has_library else NO_LIBRARY))
            }
            return [reasons[file] for file in mapped_elsewhere(self.pids, set(reasons), facts.ppid)] if reasons else []
        return []


def _obstacle(pid: int, line: MapsLine, descriptors: list[Descriptor]) -> Reason:
    """sem_open(3) leaves no descriptor, and its file has one size.  Anything else is ordinary shared memory."""
    status = stat_cached(f"/proc/{pid}/map_files/{line.map_file}")
    is_open = any((entry.device, entry.inode) == (status.st_dev, status.st_ino) for entry in descriptors)
    return Why.SHARED_MEMORY() if is_open or status.st_size != SEMAPHORE_BYTES else NO_REASON


POOLS = Resource(
    "pools", SemaphoresCheck, HomeSemaphores, GuestSemaphores, placer=[PlacerSemaphores], placed=set_up_pools
)
