"""Finds out through which of its open files a captured tree holds an flock(2) lock.

The host's kernel does not know that, and the file server does not know the descriptors.
"""

import contextlib
import fcntl
import os
from collections import defaultdict

from migrated.core.file_locks import FLOCK_QUERY, NONE, OFD_GETLK, READ, WRITE, from_kernel, to_kernel
from migrated.linux.syscalls import copy_descriptor
from migrated.resources.interface.guest_side import Departure
from migrated.resources.locks.messages import IN_FLIGHT, WithoutFlock


def add_unlocked(departure: Departure) -> None:
    """Add to the answer what the file server says of each file that is open twice, mapped too, or only in flight."""
    if departure.states is None:
        return
    files = [(pid, file) for pid, opened in departure.files.items() for file in opened if file.kind == "file"]
    descriptions: dict[int, set[tuple[int, int]]] = defaultdict(set)
    for pid, file in files:
        descriptions[file.inode].add(file.shared or (pid, file.twin))
    mapped = {one.inode for state in departure.states.values() for one in state.mappings}
    own_pids = {pid: state.pid for pid, state in departure.states.items()}
    answers = [
        (own_pids.get(pid, IN_FLIGHT), file.fd, *_ask(pid, file.fd))
        for pid, file in files
        if len(descriptions[file.inode]) > 1 or file.inode in mapped or pid not in own_pids
    ]
    unlocked = [(pid, fd) for pid, fd, kind, _ in answers if kind != WRITE]
    departure.answer.add(WithoutFlock(unlocked, [one for one in answers if one[2] != NONE]))


def _ask(pid: int, number: int) -> tuple[int, int]:
    with contextlib.suppress(OSError), contextlib.ExitStack() as opened:  # then it stays unknown
        opened.callback(os.close, fd := copy_descriptor(pid, number))
        return from_kernel(fcntl.fcntl(fd, OFD_GETLK, to_kernel(READ, FLOCK_QUERY, FLOCK_QUERY)))[:2]
    return WRITE, FLOCK_QUERY
