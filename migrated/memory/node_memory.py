"""Measures a node's memory.  Every decision that needs to know how much is free starts from here.

The machine limits it, and so does each cgroup above a process.  A group is full at `memory.high` already, where the
kernel throttles it.  The page cache counts as free, since the kernel can reclaim it.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from migrated.linux.cgroup_limits import available_bytes, total_bytes
from migrated.linux.cgroups import groups_of, read_words, with_controller
from migrated.linux.systemd_scopes import GUESTS_SLICE

_LIMITS: Final = {1: ("memory.limit_in_bytes",), 2: ("memory.max", "memory.high")}
_USAGE: Final = {1: "memory.usage_in_bytes", 2: "memory.current"}


class MemoryGroup(NamedTuple):
    """A cgroup that can have a memory limit, and the version of its hierarchy."""

    directory: Path
    version: int


class MemoryLimit(NamedTuple):
    """The memory limit of a cgroup; `version` is the cgroup version."""

    bytes: float
    directory: Path
    version: int

    @property
    def used_bytes(self) -> float:
        """What the group uses now; 0 if it is gone."""
        group, prefix = str(self.directory), "total_" if self.version == 1 else ""
        words = read_words(group, "memory.stat")
        counted = dict(zip(words[::2], words[1::2], strict=True))
        cache = sum(int(counted.get(f"{prefix}{kind}_file", 0)) for kind in ("active", "inactive"))
        return float(max(0, sum(map(int, read_words(group, _USAGE[self.version]))) - cache))


def groups_above(pid: int | str = "self") -> list[MemoryGroup]:
    """The group of a process, and then its visible ancestors.  Raises OSError."""
    if (own := with_controller(groups_of(pid), "memory")) is None:
        return []
    path = Path(own.path)
    return [MemoryGroup(one, own.version) for one in (path, *path.parents) if one.is_relative_to(own.mount_point)]


def guests_group(own: list[MemoryGroup]) -> list[MemoryGroup]:
    """The slice of all guests, which need not exist.  `own`: the caller's `groups_above`."""
    return [MemoryGroup(root.directory / GUESTS_SLICE, root.version) for root in own[-1:]]


def limits_of(groups: Iterable[MemoryGroup]) -> list[MemoryLimit]:
    """The present limits of those groups that are smaller than the machine."""
    found, machine_bytes = [], total_bytes()
    for directory, version in groups:
        words = [word for name in _LIMITS[version] for word in read_words(str(directory), name)]
        if (limit := min((int(word) for word in words if word.isdigit()), default=machine_bytes)) < machine_bytes:
            found.append(MemoryLimit(float(limit), directory, version))
    return found


def sizes(limits: Iterable[MemoryLimit]) -> list[tuple[float, float]]:
    """(total, free) bytes of the machine, and then under each limit.  A group may be over its limit."""
    machine = float(total_bytes()), float(available_bytes())
    return [machine, *((limit.bytes, limit.bytes - limit.used_bytes) for limit in limits)]


def memory(limits: Iterable[MemoryLimit]) -> tuple[float, float]:
    """(total, used) bytes.  Their difference is the least that is free on the machine and under any of the limits."""
    total, free = (min(column) for column in zip(*sizes(limits), strict=True))
    return total, total - max(0.0, free)


def free_bytes(pid: int | str = "self") -> int:
    """How much more memory a process can get without swapping or meeting a limit.  Raises OSError."""
    total, used = memory(limits_of(groups_above(pid)))
    return int(total - used)
