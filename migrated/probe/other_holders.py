"""Which processes outside a tree hold the same pipes, sockets or files."""

import contextlib
import os
from collections.abc import Iterator

from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import stat_cached
from migrated.probe.relatives import is_outside
from migrated.probe.shared_readings import possible_holders
from migrated.probe.status import parent_of


def identity(path: str) -> tuple[int, int]:
    """The device and inode of `path`; (0, 0) if it cannot be read."""
    with contextlib.suppress(OSError):
        status = stat_cached(path)
        return status.st_dev, status.st_ino
    return 0, 0


def is_held_elsewhere(pids: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None) -> bool:
    """Whether a process outside the tree has a descriptor whose /proc link text is in `wanted`.

    Where names are ambiguous, pass `files`: the descriptor's (device, inode) must then be among them too.
    """
    return any(descriptors_elsewhere(pids, wanted, files))


def held_elsewhere(pids: set[int], wanted: set[str]) -> set[str]:
    """The /proc link texts in `wanted` for which a process outside the tree has a descriptor too."""
    left = set(wanted)
    for link, _ in descriptors_elsewhere(pids, left):
        left.remove(link)
        if not left:
            break
    return wanted - left


def descriptors_elsewhere(
    pids: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None
) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield (link text, (PID, fd)) of each matching descriptor outside the tree.  See `is_held_elsewhere`.

    The N workers of a forked pool have N * N descriptors, so stop as soon as the answer is certain.
    """
    for pid in _parents_first(pids, wanted):
        is_checked = False
        for number, link in descriptor_links(pid):
            if link in wanted and (files is None or identity(f"/proc/{pid}/fd/{number}") in files):
                if not (is_checked := is_checked or is_outside(pid, pids)):
                    break
                yield link, (pid, int(number))


def _parents_first(pids: set[int], wanted: set[str]) -> Iterator[int]:
    """The other processes that may hold one of `wanted`.  A tree shares most with the one that has forked it."""
    parents = set()
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            parents.add(parent_of(pid))
    yield from parents - pids
    seen = parents | pids
    yield from (pid for pid in possible_holders(_link_texts, wanted) if pid not in seen)


def _link_texts(pid: int) -> Iterator[str]:
    return (link for _, link in descriptor_links(pid))


def descriptor_links(pid: int) -> Iterator[tuple[str, str]]:
    """The number and link text of each descriptor of a process; none if it has ended."""
    try:
        directory = os.open(f"/proc/{pid}/fd", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return
    try:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for number in os.listdir(directory):
                try:
                    link = os.readlink(number, dir_fd=directory)
                except OSError:
                    continue  # closed meanwhile
                yield number, link
    finally:
        os.close(directory)
