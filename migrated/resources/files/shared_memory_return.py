"""Recreates the anonymous memory that the processes of a returning tree share.  Deputies have none."""

import ctypes
import mmap
import os
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from migrated.probe.maps import Mapping
from migrated.resources.interface.return_side import ProcessReturn

_MAP_NORESERVE = 0x4000


class NewSharedMemory:
    """The shim's descriptors for that memory.  Call `close` once the processes have mapped it."""

    def __init__(self) -> None:
        self._fds: dict[int, int] = {}
        """By inode on the host."""

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        """Have each process map it like a deleted file.  Its contents arrive as pages.  Raises OSError."""
        users: dict[int, list[Mapping]] = defaultdict(list)
        for one in (one for process in tree for one in process.state.mappings if one.is_shared_anonymous):
            users[one.inode].append(one)
        for inode, mappings in users.items():
            if len(mappings) > 1:
                self._fds[inode] = _create(max(one.offset + one.end - one.start for one in mappings))
        for process in tree:
            for at, one in enumerate(process.state.mappings):
                if one.is_shared_anonymous and one.inode in self._fds:
                    process.state.mappings[at] = replace(one, name=(name := f"{one.inode} {one.name}, ours"))
                    process.mapped[name] = self._fds[one.inode]

    def close(self) -> None:
        """Close the shim's descriptors."""
        while self._fds:
            os.close(self._fds.popitem()[1])


def _create(size_bytes: int) -> int:
    """Open the file behind new anonymous memory.  A memfd would show another name in /proc/PID/maps."""
    with mmap.mmap(-1, size_bytes, mmap.MAP_SHARED | _MAP_NORESERVE) as memory:
        start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        return os.open(f"/proc/self/map_files/{start:x}-{start + size_bytes:x}", os.O_RDWR | os.O_CLOEXEC)
