"""What a guest may take of its host at most, all of its jail counted together: memory, and processes with threads.

Version 1 has a group in each of the two hierarchies, below the supervisor's own.  In version 2 it is one group beside
the supervisor's, since a group that hands controllers on may hold no process; the guest's freezer lies in it then.
Where neither can be made the guest is not limited.
"""

from __future__ import annotations

import contextlib
import os

from .own_groups import own_groups, remove_group

MEMORY_SHARE = 0.9
"""Of the host's memory.  A guest that wants more is ended by the kernel, and nothing of the host's own."""
TASKS_LIMIT = 16384
_PREFIX = "openmosix-jail-"
_CONTROLLERS = ("memory", "pids")


class GuestLimits:
    """The groups of one jail."""

    def __init__(self, paths: list[str], freezer_parent: str | None = None) -> None:
        self.paths = paths
        self.freezer_parent = freezer_parent
        """Where the freezer of the guest must lie; None: where it likes."""

    @classmethod
    def create(cls, mid: str) -> GuestLimits:
        """Make the groups of the guest `mid` and set their limits."""
        memory_bytes = int(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") * MEMORY_SHARE)
        limits = {"memory.max": memory_bytes, "memory.limit_in_bytes": memory_bytes, "pids.max": TASKS_LIMIT}
        made = cls([])
        for version, parent in _places():
            path = os.path.join(parent, _PREFIX + mid)
            with contextlib.suppress(OSError):
                os.makedirs(path, 0o755, exist_ok=True)
                made.paths.append(path)
                for name, limit in limits.items():
                    if os.path.exists(os.path.join(path, name)):
                        _write(path, name, str(limit))
                if version == 2:
                    made.freezer_parent = path
                    break
        return made

    @classmethod
    def of(cls, mid: str) -> GuestLimits:
        """Those an earlier supervisor has made."""
        paths = [os.path.join(parent, _PREFIX + mid) for _, parent in _places()]
        return cls([path for path in paths if os.path.isdir(path)])

    def join(self) -> None:
        """Put the calling process, which has one thread, in, and with it all that it will start.  Raises OSError."""
        for path in self.paths:
            # For a thread that moves itself version 1 waits for nobody, for a process some 10 ms.
            _write(path, "tasks" if os.path.exists(os.path.join(path, "tasks")) else "cgroup.procs", "0")

    def remove(self, timeout_s: float) -> bool:
        """Remove the groups once the jail is gone; False if that takes too long."""
        gone = [remove_group(path, timeout_s) for path in self.paths]
        return all(gone)


def _places() -> list[tuple[int, str]]:
    """(version, directory) in which a group can be limited: one of version 2, or one per controller."""
    groups = own_groups(*_CONTROLLERS)
    for version, own in groups:
        if version == 2:
            parent = own if os.path.ismount(own) else os.path.dirname(own)
            with contextlib.suppress(OSError):
                _write(parent, "cgroup.subtree_control", " ".join(f"+{name}" for name in _CONTROLLERS))
                return [(2, parent)]
    return [place for place in groups if place[0] == 1]


def _write(path: str, name: str, text: str) -> None:
    with open(os.path.join(path, name), "w", encoding="ascii") as file:
        file.write(text)
