"""Dormant memory: shared mappings that stay at home, and the placeholders that a body has instead.  Pure.

A placeholder maps an empty memfd with the protection and offset of the real mapping, so any access to it faults.  Its
name has the number of the real memory, and survives forks, later moves and recovery points.  The placeholder
of a cache of nscd has a first page, which tells the C library to ask the daemon instead.
"""

import re
from typing import Final, NamedTuple

PLACEHOLDER_PREFIX: Final = "openmosix-dormant-"
_PLACEHOLDER: Final = re.compile(rf"/memfd:{PLACEHOLDER_PREFIX}([0-9]+) \(deleted\)")


class DormantMemory(NamedTuple):
    """One file or block of anonymous memory.

    `file`: its device and inode.  `is_writable`: now, or after an mprotect(2).  `label` names it for the user.
    """

    file: tuple[int, int]
    is_writable: bool
    label: str
    is_nscd_cache: bool = False


class DormantMapping(NamedTuple):
    """Where one process maps dormant memory.  `protection`: the PROT_ bits."""

    pid: int
    start: int
    end: int
    offset: int
    protection: int
    memory: DormantMemory


def placeholder_number(name: str) -> int | None:
    """The number of the memory for which a mapping with this name stands; None if it is no placeholder."""
    return int(found[1]) if (found := _PLACEHOLDER.fullmatch(name)) else None
