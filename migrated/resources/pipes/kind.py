"""The resource kind for pipes and FIFOs.

A FIFO of which the tree holds both ends moves with it.  Writes from home still reach it, unless a process at home also
has it open for reading.
"""

from __future__ import annotations

import os

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.staying import Why
from migrated.probe.fds import Descriptor
from migrated.probe.other_holders import held_elsewhere, is_held_elsewhere, is_read_elsewhere
from migrated.probe.tree import Survey, internal_pipes
from migrated.resources.interface.check import Check, Tables
from migrated.resources.interface.resource import Resource
from migrated.resources.pipes.guest_side import GuestPipes
from migrated.resources.pipes.home_side import HomePipes
from migrated.resources.pipes.jobserver_home import PlacerJobserver
from migrated.resources.pipes.placed_home import PlacerPipes
from migrated.resources.pipes.placed_host import set_up_pipes
from migrated.resources.pipes.shared import with_split_pipes
from omprotocol.reason import Reason


class PipesCheck(Check):
    def __init__(self, pids: set[int]) -> None:
        super().__init__(pids)
        self._shared: set[str] = set()
        """Keys of the pipes of which the tree has both ends, and other processes have one."""

    def classify(self, tables: Tables) -> Tables:
        internal = internal_pipes([entry for table in tables.values() for entry in table])
        self._shared = held_elsewhere(self.pids, internal) if internal else set()
        return with_split_pipes(tables, self._shared)

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        if entry.kind in ("pipe", "fifo") and entry.flags & os.O_PATH:  # CRIU takes it for a reading end, and fails
            return [Why.PIPE_BY_PATH(fd=entry.fd)]
        return None

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        everything = [entry for one in tree for entry in one.descriptors]
        internal = internal_pipes(everything)
        reasons = [Why.BOTH_PIPE_ENDS()] if internal & self._shared else []
        fifos = [entry for entry in everything if entry.kind == "fifo" and entry.key in internal]
        # A reader with an O_RDWR description never sees end of file, so other writers do not matter to it.
        tolerate_writers = all(entry.access != os.O_RDONLY and not entry.flags & os.O_DIRECT for entry in fifos)
        have_names = not any(entry.target.endswith(DELETED) for entry in fifos)
        is_shared = is_read_elsewhere if tolerate_writers and have_names else is_held_elsewhere
        if fifos and is_shared(self.pids, {one.target for one in fifos}, {(one.device, one.inode) for one in fifos}):
            reasons.append(Why.SHARED_FIFO(path=", ".join(sorted({one.target for one in fifos}))))
        return reasons


PIPES = Resource("pipes", PipesCheck, HomePipes, GuestPipes, placer=[PlacerJobserver, PlacerPipes], placed=set_up_pipes)
