"""The page of memory that a home shim and its file server share: facts about locks that are read without asking."""

from __future__ import annotations

import mmap
import struct
from collections.abc import Mapping

_HEAD = struct.Struct("=II")  # whether the copy is arriving; how many descriptors hold a lock
_HOLDER = struct.Struct("=II")  # one of them: its number in the file server, and the guest who took the lock
_ROOM = (mmap.PAGESIZE - _HEAD.size) // _HOLDER.size


class LockBoard:
    """To be made before the fork.  The home shim writes `arriving`, the file server the rest."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, mmap.PAGESIZE)

    @property
    def arriving(self) -> bool:
        """Whether the copy is being restored and has not run yet."""
        return self._memory[0] != 0

    @arriving.setter
    def arriving(self, value: bool) -> None:
        self._memory[0] = value

    @property
    def taken(self) -> int:
        """How many descriptors of the file server hold locks of the guest."""
        count: int = _HEAD.unpack_from(self._memory)[1]
        return count

    def holders(self) -> dict[int, int]:
        """Those descriptors, and the PID of who took the lock; not all of them when there are hundreds."""
        last = _HEAD.size + min(self.taken, _ROOM) * _HOLDER.size
        return dict(_HOLDER.iter_unpack(self._memory[_HEAD.size : last]))

    def tell(self, holders: Mapping[int, int]) -> None:
        """By the file server: what `taken` and `holders` say from now on."""
        for at, holder in zip(range(_ROOM), holders.items(), strict=False):
            _HOLDER.pack_into(self._memory, _HEAD.size + at * _HOLDER.size, *holder)
        self._memory[4:8] = struct.pack("=I", len(holders))

    def close(self) -> None:
        """Give the memory back; the other side has its own."""
        self._memory.close()
