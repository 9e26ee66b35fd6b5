"""Adds to the refusal of an MPI rank that shares memory what would prevent it."""

import contextlib

from migrated.core.reasons.staying import Why
from migrated.linux.procfs import read_proc
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from omprotocol.reason import Reason

_OF_A_RANK = {b"PMI_RANK", b"PMIX_RANK", b"OMPI_COMM_WORLD_RANK"}
_OF_MOSRUN = {b"MPIR_CVAR_NOLOCAL", b"OMPI_MCA_btl"}
"""Two of the variables that `mosrun --mpi` sets."""


class MpiCheck(Check):
    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        if Why.SHARED_MEMORY.is_among(tree[0].reasons):
            with contextlib.suppress(OSError):  # it has ended
                names = {line.partition(b"=")[0] for line in read_proc(tree[0].facts.pid, "environ").split(b"\0")}
                if names & _OF_A_RANK and not names >= _OF_MOSRUN:
                    return [Why.MPI_RANK()]
        return []


MPI = Resource("mpi", check=MpiCheck)
