"""Pipes of which a family has both ends, and others at home have some: whoever is forked inherits them.

Such a pipe stays at home and is *parted*: the copy has a pipe of its own for each end, with a relay behind it.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

import msgspec

from migrated.probe.fds import Descriptor

_JOBSERVER = re.compile(rb"--jobserver-(?:auth|fds)=(\d+),")
"""In MAKEFLAGS: the pipe from which make, cargo and compilers take a byte for each job (GNU make manual, 13.1)."""


def with_parted_pipes(tables: dict[int, list[Descriptor]], common: set[str]) -> dict[int, list[Descriptor]]:
    """The descriptors of a family by PID, with those of the `common` pipes (by key) marked that can be parted."""
    ends = [(pid, entry) for pid, table in tables.items() for entry in table if entry.key in common]
    jobservers = {pid: _jobservers(pid) for pid in dict(ends)}
    tokens = {entry.key for pid, entry in ends if entry.fd in jobservers[pid]}
    parted = common - {entry.key for _, entry in ends if _stays_whole(entry, entry.key in tokens)}

    def marked(entry: Descriptor) -> Descriptor:
        return msgspec.structs.replace(entry, is_parted=True, has_tokens=entry.key in tokens)

    return {pid: [marked(entry) if entry.key in parted else entry for entry in table] for pid, table in tables.items()}


def _stays_whole(entry: Descriptor, has_tokens: bool) -> bool:
    """Who does not wait may count on reading at once what he has written; a token may always be gone."""
    is_impatient = entry.access == os.O_RDONLY and entry.flags & os.O_NONBLOCK and not has_tokens
    return bool(is_impatient or entry.access == os.O_RDWR or entry.flags & os.O_DIRECT)


def _jobservers(pid: int) -> list[int]:
    with contextlib.suppress(OSError):  # it has just ended
        return [int(number) for number in _JOBSERVER.findall(Path(f"/proc/{pid}/environ").read_bytes())]
    return []
