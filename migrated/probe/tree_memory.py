"""Measures the memory of a process tree.  The sum of its resident sizes would count a shared page for each process.

Pages of files are left out where a function says so: the kernel can drop them, and home has the files.
"""

import contextlib
import os
from collections.abc import Collection, Iterator
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.probe.maps import SHARED_ANONYMOUS, read_layout, read_memory_totals
from migrated.probe.status import ProcessStatus, descendants, read_facts

_MEMFD: Final = "/memfd:"
_WITHOUT_FILE: Final = (SHARED_ANONYMOUS, _MEMFD, "/SYSV")
_BLOCK_BYTES: Final = 512
_ENDED: Final = (ProcessGone, FileNotFoundError, ProcessLookupError)


def living_facts(pids: Collection[int]) -> list[ProcessStatus]:
    """The facts of those processes that have not ended."""
    found = []
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            found.append(read_facts(pid))
    return found


def estimated_bytes(tree: Collection[ProcessStatus]) -> int:
    """About what a copy of each process of a tree takes, if they all map the same files and shared memory."""
    shared, files = (max(sizes, default=0) for sizes in ([p.shared_bytes for p in tree], [p.file_bytes for p in tree]))
    return sum(one.private_bytes for one in tree) + shared + files


def used_bytes(root: int) -> int:
    """A tree's resident memory, with each page counted once.  Walks the page tables, unless it is a single process."""
    try:
        tree = living_facts([root, *descendants(root)])
    except ProcessGone:
        return 0
    if len(tree) < 2:
        return sum(one.rss_bytes for one in tree)
    total = max(one.file_bytes for one in tree)
    for one in tree:
        with contextlib.suppress(*_ENDED):
            totals = read_memory_totals(one.pid)
            total += totals.get("Pss_Anon", 0) + totals.get("Pss_Shmem", 0)
    return total


def in_place_bytes(pids: Collection[int]) -> int:
    """What a restore in place takes, without files: each process's private pages, and the shared memory once.

    Shared memory counts with all its contents: a process has only those pages resident that it has touched on this
    node.  Blocks while a process changes its mappings.
    """
    shared: dict[tuple[int, int], int] = {}
    for pid in pids:
        with contextlib.suppress(*_ENDED):
            for path in _shared_memory(pid):
                with contextlib.suppress(FileNotFoundError):  # it has just been unmapped or closed
                    found = os.stat(path)
                    shared[found.st_dev, found.st_ino] = found.st_blocks * _BLOCK_BYTES
    return sum(one.private_bytes for one in living_facts(pids)) + sum(shared.values())


def _shared_memory(pid: int) -> Iterator[str]:
    """Paths to the shared memory that a process has mapped or open."""
    for one in read_layout(pid):
        if one.name.startswith(_WITHOUT_FILE):
            yield f"/proc/{pid}/map_files/{one.start:x}-{one.end:x}"
    for fd in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(OSError):  # it is closed, or its path is too long for a link
            if os.readlink(path := f"/proc/{pid}/fd/{fd}").startswith(_MEMFD):
                yield path
