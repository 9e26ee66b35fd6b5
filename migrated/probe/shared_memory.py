"""Finds the processes outside a tree that map its shared memory, and names that memory for the user.  Read-only."""

import contextlib
import os
from collections.abc import Collection

from migrated.core.deleted_suffix import DELETED
from migrated.core.x86 import PAGE_BYTES
from migrated.probe.maps import MapsLine, mapped_among, mapped_ids
from migrated.probe.relatives import is_outside
from migrated.probe.shared_readings import possible_holders
from migrated.probe.status import read_comm
from omprotocol.reason import as_utf8

_AT_ONCE_PAGES = 1 << 16
_IS_USED = bytes(bool(byte & 0xC0) for byte in range(256))
"""By the top byte of an entry of /proc/PID/pagemap: whether the page is present or swapped."""


def is_exclusive(line: MapsLine) -> bool:
    """Whether a mapping is shared memory that can move only if no process outside the tree maps it too.

    A file that the tree only reads may have other readers (see resources/mappings), unless it moves as a copy.
    """
    name = line.name
    if not line.is_shared or line.is_semaphore:
        return False
    if name.startswith(("/memfd:", "/dev/zero")):
        return name.endswith(DELETED)
    if name.startswith("/dev/shm/"):
        return line.is_writable or name.endswith(DELETED)
    return line.is_writable and name.startswith("/") and not name.startswith(("/dev/", "/SYSV"))


def shared_outside(pids: Collection[int], lines: Collection[MapsLine]) -> dict[MapsLine, str]:
    """Those of the tree's mappings whose memory another process maps too, each with a label for the user."""
    left, others = {(line.device, line.inode) for line in lines}, dict[tuple[str, str], str]()
    for pid in possible_holders(mapped_ids, left):
        with contextlib.suppress(OSError):  # the process has exited
            if pid not in pids and (found := mapped_among(pid, left)) and is_outside(pid, pids):
                others |= dict.fromkeys(found, f"{pid} ({os.fsdecode(read_comm(pid)).strip()})")
                left -= found
        if not left:
            break
    return {line: _label(line, other) for line in lines if (other := others.get((line.device, line.inode)))}


def _label(line: MapsLine, other: str) -> str:
    start, end = line.bounds
    size = f"{end - start >> 10} KiB" if end - start < 10 << 20 else f"{end - start >> 20} MiB"
    name = "anonymous memory" if line.name.startswith("/dev/zero") else line.name.removesuffix(DELETED)
    return as_utf8(f"{size} of {name}, shared with process {other}")


def has_touched(pid: int, line: MapsLine) -> bool:
    """Whether the process has a page of the mapping in its page tables.  Raises OSError.

    fork(2) does not copy the entries of a shared mapping, so a child has only the pages that it has used itself.
    """
    first, last = (address // PAGE_BYTES for address in line.bounds)
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for page in range(first, last, _AT_ONCE_PAGES):
            entries = os.pread(pagemap.fileno(), 8 * min(_AT_ONCE_PAGES, last - page), 8 * page)
            if 1 in entries[7::8].translate(_IS_USED):
                return True
    return False
