"""The resource kind for pipes.

No FIFO moves, since any process may open it at any time.  A tree with one stays unless that is dormant, and a job is
recalled before it opens one (mfs/client/fifo_opens.py).  The jobserver of a placed job is the exception.
"""

import os

from migrated.core.reasons.staying import Why
from migrated.probe.fds import Descriptor
from migrated.probe.other_holders import held_elsewhere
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
        return [Why.FIFO(path=entry.target)] if entry.kind == "fifo" else None

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        everything = [entry for one in tree for entry in one.descriptors]
        internal = internal_pipes(everything)
        return [Why.BOTH_PIPE_ENDS()] if internal & self._shared else []


PIPES = Resource("pipes", PipesCheck, HomePipes, GuestPipes, placer=[PlacerJobserver, PlacerPipes], placed=set_up_pipes)
