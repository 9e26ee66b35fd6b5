"""Records the deputies of the children that a tree has forked on its host, as empty files in its shim's directory.

They are too short-lived for the journal.  The daemon needs them only while the machine is up.
"""

import os
from pathlib import Path

_PREFIX = "child-"


def record_path(work_dir: Path, pid: int, start_ticks: int) -> Path:
    """The file that exists while this deputy does."""
    return work_dir / f"{_PREFIX}{pid}-{start_ticks}"


def read_forked(work_dir: Path) -> dict[int, int]:
    """PID -> start time in ticks, for each recorded deputy."""
    try:
        names = [name.split("-") for name in os.listdir(work_dir) if name.startswith(_PREFIX)]
    except FileNotFoundError, NotADirectoryError:
        return {}
    return {int(pid): int(start_ticks) for _, pid, start_ticks in names}
