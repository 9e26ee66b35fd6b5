"""A userfaultfd of another process, by which the kernel tracks that process's writes.

Sources: userfaultfd(2), ioctl_userfaultfd(2), Documentation/admin-guide/mm/userfaultfd.rst.
"""

import array
import fcntl
import os
from typing import Final

USER_MODE_ONLY: Final = 1
"""A flag of userfaultfd(2) with which it needs no privilege."""
WRITE_PROTECT_ASYNC: Final = 1 << 15 | 1 << 13
"""The feature by which the kernel resolves a write fault itself, and the one that it depends on."""
WRITE_PROTECT: Final = 2
_API, _REGISTER = 0xC018_AA3F, 0xC020_AA00
_API_VERSION: Final = 0xAA


class Userfaultfd:
    """Owns the descriptor `fd`.  Methods raise OSError; ESRCH means that the address space is gone."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def close(self) -> None:
        """Close it.  The last close ends all registrations."""
        os.close(self._fd)

    def enable(self, features: int) -> None:
        """Choose the features.  This must be the first call."""
        fcntl.ioctl(self._fd, _API, array.array("q", (_API_VERSION, features, 0)))

    def register(self, start: int, length: int, mode: int) -> None:
        """Register a range for faults of this mode."""
        fcntl.ioctl(self._fd, _REGISTER, array.array("q", (start, length, mode, 0)))
