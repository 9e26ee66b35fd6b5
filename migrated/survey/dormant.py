"""Chooses the dormant descriptors of a tree: those that it has inherited, and that cannot move with it.

A forked worker has all descriptors of its parent, such as those of an event loop, and rarely uses any of them.
resources/dormant/ leaves them at home.
"""

import contextlib
import os
from collections.abc import Callable, Iterable

from migrated.core.descriptor_uses import WATCHED_MAX
from migrated.deputy.file_locks import read_file_locks
from migrated.linux.procfs import fdinfo_lines
from migrated.probe.fdinfo import epoll_targets
from migrated.probe.fds import SET, SIGNALS, Descriptor
from migrated.probe.sockets.state import copy_socket, is_for_connection
from migrated.probe.status import ProcessStatus
from migrated.probe.tree import PIPES, internal_pipes
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.check import Tables

_SOCKETS = ("socket", "unix")


def dormant_numbers(root: ProcessStatus, tables: Tables, is_refused: Callable[[Descriptor], object]) -> frozenset[int]:
    """The numbers of the dormant descriptors, from the classified `tables`.

    One seccomp filter watches the whole tree, so each of its processes must have the same open file at such a number.
    """
    others = {root.ppid, *tables} - {root.pid}
    inherited = [
        entry
        for entry in tables[root.pid]
        if entry.fd > 2 and all(is_same_open_file((root.pid, entry.fd), (pid, entry.fd)) for pid in others)
    ]
    sets = {entry.fd for entry in inherited if entry.target == SET}
    of_parents_loop, unsplit_pipes = _watched(root.pid, sets), internal_pipes(inherited)

    def must_stay(entry: Descriptor) -> bool:
        if entry.kind in _SOCKETS:
            return entry.fd in of_parents_loop or bool(is_refused(entry)) or _is_connection(root.pid, entry)
        if entry.kind in PIPES:
            return entry.kind == "fifo" or entry.key in unsplit_pipes or _is_polled(entry)
        return entry.kind in ("anon", "device", "master") and entry.target != SIGNALS

    numbers = {entry.fd for entry in inherited if must_stay(entry)}
    for pid, table in tables.items() if numbers else ():  # these uses need no system call that names the descriptor
        numbers -= _watched(pid, {entry.fd for entry in table if entry.target == SET} - sets)
        numbers -= {lock.fd for lock in read_file_locks(pid)}
    return frozenset(numbers if len(numbers) <= WATCHED_MAX else ())


def _is_connection(pid: int, entry: Descriptor) -> bool:
    """Whether it is a TCP connection.  The parent has it too, so it cannot move."""
    with contextlib.suppress(OSError), copy_socket(pid, entry.fd) as sock:  # closed meanwhile
        return is_for_connection(sock)
    return False


def _is_polled(pipe: Descriptor) -> bool:
    """Whether it is a read end that cannot be read on demand, so that a relay would take the parent's input."""
    return pipe.access == os.O_RDONLY and bool(pipe.flags & os.O_NONBLOCK) and not pipe.has_tokens


def _watched(pid: int, epoll_sets: Iterable[int]) -> set[int]:
    numbers: set[int] = set()
    for epoll in epoll_sets:
        with contextlib.suppress(OSError):  # closed meanwhile
            numbers.update(fd for fd, _, _ in epoll_targets(fdinfo_lines(pid, epoll)))
    return numbers
