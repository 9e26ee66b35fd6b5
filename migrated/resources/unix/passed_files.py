"""Keeps a local guest where it is while it shares an open file that was passed over a unix socket.

Such a file has no relay, so a move would give the tree a copy that its other holders know nothing of.

A connection to one of the tree's own relayed listeners leads through the home shim, so a file that is sent over it
counts as shared until it has arrived.  A local guest that is about to pass on a relayed descriptor, such as its
standard output, is restored in place first.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.other_holders import descriptors_elsewhere, identity
from migrated.probe.status import ProcessVanished
from migrated.ptrace.fd_state import is_same_open_file

_FILES_MAX: Final = 4096
"""How many files are recorded before those that the tree has closed are forgotten."""
_File = tuple[int, int, str]
"""Device, inode and, for the anonymous inode that all event descriptors have in common, the kind."""


class PassedFiles:
    """The files that one local guest has sent and received.  `pids`: the tree on its arrival."""

    def __init__(self, pids: Collection[int]) -> None:
        self._brought = {_file_of(entry) for _, entry in _held(pids) if entry.kind in ("file", "deleted")}
        self._balance: Counter[_File] = Counter()
        """Times sent minus times received.  It is 0 for a file that has passed through home back into the tree."""

    def sent(self, tid: int, fds: Iterable[int], pids: Collection[int]) -> None:
        """Thread `tid` of the tree `pids` is about to send its descriptors `fds` to a socket outside."""
        if len(self._balance) > _FILES_MAX:
            held = {_file_of(entry) for _, entry in _held(pids)}
            self._balance = Counter({file: count for file, count in self._balance.items() if file in held})
        self._balance.update(_file_at(tid, fd) for fd in fds)

    def received(self, fds: Iterable[int]) -> None:
        """These descriptors of the shim are about to be passed to the tree."""
        self._balance.subtract(file for fd in fds if self._balance[file := _file_at(os.getpid(), fd)] > 0)

    def is_any_shared(self, pids: Collection[int]) -> bool:
        """Whether the stopped tree has a file that it has sent out, or that it has received from another holder.

        The shim does not see what arrives over a connection that the tree has made itself, so it searches /proc.
        """
        held = [(pid, entry) for pid, entry in _held(pids) if entry.kind != "null"]
        if any(self._balance[_file_of(entry)] for _, entry in held):
            return True
        new = [(pid, entry) for pid, entry in held if entry.kind != "tty" and _file_of(entry) not in self._brought]
        others = descriptors_elsewhere({*pids, os.getpid()}, {entry.target for _, entry in new}) if new else ()
        return any(_is_shared(*own, *other) for link, other in others for own in new if own[1].target == link)


def _is_shared(pid: int, entry: Descriptor, other: int, other_fd: int) -> bool:
    if entry.kind in ("pipe", "socket", "deleted"):
        return _file_at(other, other_fd) == _file_of(entry)
    return is_same_open_file((pid, entry.fd), (other, other_fd))


def _held(pids: Iterable[int]) -> list[tuple[int, Descriptor]]:
    found = []
    for pid in pids:
        with contextlib.suppress(ProcessVanished):
            found += [(pid, entry) for entry in read_descriptors(pid)]
    return found


def _file_of(entry: Descriptor) -> _File:
    return entry.device, entry.inode, entry.target if entry.kind == "anon" else ""


def _file_at(pid: int, fd: int) -> _File:
    path, link = f"/proc/{pid}/fd/{fd}", ""
    with contextlib.suppress(OSError):  # it is not open
        link = os.readlink(path)
    return *identity(path), link if link.startswith("anon_inode:") else ""
