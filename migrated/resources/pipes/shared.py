"""Pipes of which the tree holds both ends while other processes at home hold some too, as after a fork.

Such a pipe stays at home and is split (`is_parted`): on the host each end is a separate pipe with its own relay.

A process is refused if the pipe is in packet mode or has a non-blocking read end, except for a jobserver.
"""

import contextlib
import os
import re
from pathlib import Path

import msgspec

from migrated.probe.fds import Descriptor

_JOBSERVER = re.compile(rb"--jobserver-(?:auth|fds)=(\d+),")
"""In MAKEFLAGS: the pipe from which make, cargo and compilers take a byte for each job (GNU make manual, 13.1)."""


def with_split_pipes(tables: dict[int, list[Descriptor]], common: set[str]) -> dict[int, list[Descriptor]]:
    """A copy of `tables`, the tree's descriptors by PID, with `is_parted` set on the ends of the pipes to split.

    `common` holds the keys of the candidates: pipes that processes outside the tree hold too.
    """
    ends = [(pid, entry) for pid, table in tables.items() for entry in table if entry.key in common]
    jobservers = {pid: _jobservers(pid) for pid in dict(ends)}
    tokens = {entry.key for pid, entry in ends if entry.fd in jobservers[pid]}
    parted = common - {entry.key for _, entry in ends if _prevents_split(entry, entry.key in tokens)}

    def marked(entry: Descriptor) -> Descriptor:
        return msgspec.structs.replace(entry, is_parted=True, has_tokens=entry.key in tokens)

    return {pid: [marked(entry) if entry.key in parted else entry for entry in table] for pid, table in tables.items()}


def _prevents_split(entry: Descriptor, has_tokens: bool) -> bool:
    """Whether this end prevents a split.

    A non-blocking reader may expect to read at once what it has just written.  A jobserver client cannot, because
    another process may always take the token.
    """
    is_polling = entry.access == os.O_RDONLY and entry.flags & os.O_NONBLOCK and not has_tokens
    return bool(is_polling or entry.access == os.O_RDWR or entry.flags & os.O_DIRECT)


def _jobservers(pid: int) -> list[int]:
    with contextlib.suppress(OSError):  # it has just ended
        return [int(number) for number in _JOBSERVER.findall(Path(f"/proc/{pid}/environ").read_bytes())]
    return []
