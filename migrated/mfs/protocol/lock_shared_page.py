"""The memory in which a home shim and its file server share lock state without exchanging messages."""

import mmap
import struct
from collections.abc import Mapping

_HEAD = struct.Struct("=II")  # whether the body is being restored; how many descriptors hold a lock
_HOLDER = struct.Struct("=II")  # a descriptor of the file server, and the PID that took its lock
_MAX_HOLDERS = 1 << 20  # the default of fs.nr_open; only the pages in use take memory


class SharedLockPage:
    """The shared page. Create it before the fork. The home shim writes `arriving`, the file server the rest."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _HEAD.size + _MAX_HOLDERS * _HOLDER.size)

    @property
    def arriving(self) -> bool:
        """Whether the body is being restored and has not run yet."""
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
        """The PID that took the lock, by file server descriptor."""
        last = _HEAD.size + min(self.taken, _MAX_HOLDERS) * _HOLDER.size
        return dict(_HOLDER.iter_unpack(self._memory[_HEAD.size : last]))

    def tell(self, holders: Mapping[int, int]) -> None:
        """In the file server: publish which of its descriptors hold locks, and the PID that took each lock."""
        for at, holder in zip(range(_MAX_HOLDERS), holders.items(), strict=False):
            _HOLDER.pack_into(self._memory, _HEAD.size + at * _HOLDER.size, *holder)
        self._memory[4:8] = struct.pack("=I", len(holders))

    def close(self) -> None:
        """Unmap the page in this process."""
        self._memory.close()
