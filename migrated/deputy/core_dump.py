"""The core dump of a process away, of which its parent's wait status tells.

The host's kernel writes the core itself, through the body's files: it lies where home's would.  That bit of the status
comes only from a dump of the original's own, which is cut short and thrown away.  Where a kernel gives cores to a
program, or puts them all into one directory, that would take a hollowed process for the real one: then there is no bit.
Source: core(5).
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from migrated.probe.status import ProcessVanished, read_facts

_PATTERN = Path("/proc/sys/kernel/core_pattern")
ROOM_PREFIX = "core-"


def is_left_in_place() -> bool:
    """Whether this node's kernel leaves a core in the working directory of who dies."""
    pattern = _PATTERN.read_text().strip()
    return bool(pattern) and "/" not in pattern and not pattern.startswith("|")


@contextlib.contextmanager
def room_for_core(run_dir: Path, pid: int, how: str) -> Iterator[str]:
    """A directory in which process `pid`, and nobody else, can leave a core meanwhile; "" where it should not."""
    room = run_dir / f"{ROOM_PREFIX}{pid}"
    if how != "core" or not is_left_in_place():
        yield ""
        return
    try:
        with contextlib.suppress(OSError, ProcessVanished):
            facts = read_facts(pid)
            room.mkdir(mode=0o700, exist_ok=True)
            os.chown(room, facts.uids[3], facts.gids[3])
        yield str(room)
    finally:
        shutil.rmtree(room, ignore_errors=True)
