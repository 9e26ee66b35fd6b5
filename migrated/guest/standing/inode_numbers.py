"""A compiler jail shows home's files with their devices in their inode numbers.  Home needs the real numbers."""

import contextlib
from collections.abc import AsyncIterator

from msgspec.structs import replace

from migrated.catch.description import ProgramStart
from migrated.core.devices import real_inode, unique_inode
from migrated.resources.interface.guest_side import Departure, GuestSide


def with_unique_inodes(program: ProgramStart) -> ProgramStart:
    """The description, with the numbers that the spawner will find for the job's files."""
    descriptors = [
        replace(one, inode=unique_inode(one.inode, one.device)) if one.kind == "file" else one
        for one in program.descriptors
    ]
    return replace(program, descriptors=descriptors)


class RealInodes(GuestSide):
    """Corrects the captured state of a job."""

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        yield
        for state in (departure.states or {}).values():
            state.mappings = [replace(one, inode=real_inode(one.inode)) for one in state.mappings]
            for file in state.files:
                file.inode = real_inode(file.inode)
