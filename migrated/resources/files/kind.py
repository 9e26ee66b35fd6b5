"""The resource kind for regular files."""

from __future__ import annotations

from migrated.probe.other_holders import is_held_elsewhere
from migrated.probe.tree import Survey
from migrated.resources.files.guest_side import GuestFiles
from migrated.resources.files.home_side import HomeFiles
from migrated.resources.files.memfd import PREFIX
from migrated.resources.interface import Check, Resource


class FilesCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[str]:
        """Refuse a tree that shares a memfd with a process outside it, because a memfd moves as a copy."""
        everything = (entry for one in tree for entry in one.descriptors)
        memfds = {entry.target: (entry.device, entry.inode) for entry in everything if entry.target.startswith(PREFIX)}
        return ["monkey"] if memfds and is_held_elsewhere(self.pids, set(memfds), set(memfds.values())) else []


FILES = Resource("files", FilesCheck, HomeFiles, GuestFiles)
