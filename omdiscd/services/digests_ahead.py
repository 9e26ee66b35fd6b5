"""The process that computes the digests of the compilers and their libraries before a build needs them.

It runs at idle priority.  As a thread of the daemon it could then keep the interpreter's lock from the event loop.
"""

import glob
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from migrated.linux.process_title import set_title
from migrated.linux.syscalls import set_io_priority
from migrated.mfs.protocol.content_digests import DigestTable, is_system_file
from omprotocol.known_programs import COMPILER_FILES

_IDLE_IO_PRIORITY: Final = 3 << 13  # IOPRIO_CLASS_IDLE
_LIBRARY: Final = re.compile(r"(/\S+) \(0x")


def digest_programs(table: DigestTable, patterns: Iterable[str]) -> list[str]:
    """Enter the programs that match, and their libraries.  Returns the files that were read.  Raises OSError."""
    programs = _system_files(table, (path for pattern in patterns for path in glob.glob(pattern)))
    # It fails if one of them is a script or has no libraries, but lists those of the others.
    listed = subprocess.run(["ldd", *programs], capture_output=True, check=False).stdout
    read = []
    for path in programs + _system_files(table, _LIBRARY.findall(os.fsdecode(listed))):
        with open(path, "rb") as file:
            if is_system_file(status := os.fstat(file.fileno())) and table.digest_ahead(file.fileno(), status):
                read.append(path)
    return read


def _system_files(table: DigestTable, paths: Iterable[str]) -> list[str]:
    real = sorted({os.path.realpath(path) for path in paths if os.path.exists(path)})
    return [path for path in real if path.startswith(table.trees) and is_system_file(os.stat(path))]


def command_line(run_dir: Path) -> list[str]:
    """The command that starts this process.  It prints how many files it has read."""
    return [sys.executable, "-I", "-m", __name__, str(run_dir)]


def main() -> None:
    """Fill the table of the run directory that is its argument."""
    run_dir = Path(sys.argv[1])
    set_title("mfs-digests", "")
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    set_io_priority(0, _IDLE_IO_PRIORITY)
    print(len(digest_programs(DigestTable(run_dir), COMPILER_FILES)))


if __name__ == "__main__":
    main()
