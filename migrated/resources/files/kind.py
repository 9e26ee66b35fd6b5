"""The resource kind for regular files.

A process that opens a file while away, and then removes its own access to the directory, stays on that host.
"""

import os
from functools import cached_property

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.staying import Why
from migrated.jail.served_paths import is_covered_later, needs_home
from migrated.probe.fds import Descriptor
from migrated.probe.mounts import kernel_file_systems
from migrated.probe.other_holders import identity, is_held_elsewhere
from migrated.probe.paths import LONG_PATH, read_path
from migrated.probe.status import ProcessStatus
from migrated.probe.tree import Survey
from migrated.resources.files.guest_side import GuestFiles
from migrated.resources.files.home_side import HomeFiles
from migrated.resources.files.kernel_files import kernel_file_reasons
from migrated.resources.files.later_mounts import PlacerMounts
from migrated.resources.files.memfd import PREFIX
from migrated.resources.files.opened_anew import opened_anew
from migrated.resources.files.placed_home import PlacerFiles
from migrated.resources.files.placed_host import set_up_files
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from omprotocol.reason import Reason


class FilesCheck(Check):
    @cached_property
    def _kernel_file_systems(self) -> dict[int, str]:
        return kernel_file_systems()

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        """Judge files of the kernel: those of sysfs and cgroups, and all others that a jail lacks."""
        if entry.target.startswith(LONG_PATH):
            return [Why.PATH_TOO_LONG()]
        if entry.kind not in ("file", "deleted", "directory") or os.major(entry.device):  # on a disk
            return None
        file_system = self._kernel_file_systems.get(entry.device, "")
        is_of_kernel = file_system or entry.target.startswith("/sys/") or self._needs_home(entry.target)
        return kernel_file_reasons(pid, entry, file_system) if is_of_kernel else None

    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        try:
            path = read_path(f"/proc/{facts.pid}/cwd")
        except FileNotFoundError, PermissionError:  # other checks report that
            return []
        if path.startswith(LONG_PATH):
            return [Why.PATH_TOO_LONG()]
        return [Why.KERNEL_DIRECTORY(path=path)] if self._needs_home(path) else []

    def _needs_home(self, path: str) -> bool:
        return needs_home(path) or is_covered_later(path, self.pids)

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        everything = [entry for one in tree for entry in one.descriptors]
        anew = [Why.OPENED_ANEW(path=path)] if (path := opened_anew(tree)) else []
        return [*self._memfd_reasons(everything), *_former_name_reasons(everything), *self._root_reasons(), *anew]

    def _root_reasons(self) -> list[Reason]:
        """Refuse a tree with several root directories: an orphan would come home with that of the first process."""
        roots = {identity(f"/proc/{pid}/root") for pid in self.pids} - {(0, 0)}
        return [Why.CHANGED_ROOT()] if len(roots) > 1 else []

    def _memfd_reasons(self, everything: list[Descriptor]) -> list[Reason]:
        """Refuse a tree that shares a memfd with a process outside it, because a memfd moves as a copy."""
        memfds = {entry.target: (entry.device, entry.inode) for entry in everything if entry.target.startswith(PREFIX)}
        return (
            [Why.SHARED_MEMORY()] if memfds and is_held_elsewhere(self.pids, set(memfds), set(memfds.values())) else []
        )


def _former_name_reasons(everything: list[Descriptor]) -> list[Reason]:
    """Refuse a deleted file that is open under two of its former names: a guest finds it at home under only one."""
    names: dict[tuple[int, int], str] = {}
    for entry in everything:
        if entry.kind == "deleted" and names.setdefault((entry.device, entry.inode), entry.target) != entry.target:
            return [Why.DELETED_TWICE_NAMED(path=entry.target.removesuffix(DELETED))]
    return []


FILES = Resource("files", FilesCheck, HomeFiles, GuestFiles, placer=[PlacerMounts, PlacerFiles], placed=set_up_files)
