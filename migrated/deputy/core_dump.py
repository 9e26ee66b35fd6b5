"""Sets the core dump flag in the wait status of a process that dumped core while away.

The host's kernel writes the real core through the body's file system, to the place where it would be at home.  The
parent sees the flag only if the deputy dumps core too, so the deputy writes a truncated core that is discarded.  If
core_pattern names a program or a directory, that core would pass for the real one, and the flag is left unset.  See
core(5).
"""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from migrated.core.errors import ProcessGone
from migrated.linux.core_pattern import core_pattern
from migrated.probe.status import read_facts

CORE_DIR_PREFIX = "core-"


def writes_core_to_cwd() -> bool:
    """Whether this node's kernel writes a core file into the working directory of the dying process."""
    pattern = core_pattern()
    return bool(pattern) and "/" not in pattern and not pattern.startswith("|")


@contextlib.contextmanager
def core_directory(run_dir: Path, pid: int, how: str) -> Iterator[str]:
    """Yield a temporary directory, private to process `pid`, for its core file; "" if it should dump none."""
    room = run_dir / f"{CORE_DIR_PREFIX}{pid}"
    if how != "core" or not writes_core_to_cwd():
        yield ""
        return
    try:
        with contextlib.suppress(OSError, ProcessGone):
            facts = read_facts(pid)
            room.mkdir(mode=0o700, exist_ok=True)
            os.chown(room, facts.uids[3], facts.gids[3])
        yield str(room)
    finally:
        shutil.rmtree(room, ignore_errors=True)
