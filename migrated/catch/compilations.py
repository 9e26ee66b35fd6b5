"""Tells the runs that start in a compiler jail: those of GCC that translate source files and do nothing else.

Clang is left out because it tells headers apart by device and inode number, which change when such a job is recalled.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_DRIVER: Final = re.compile(r"(.*-)?(cc|c\+\+|gcc|g\+\+|gfortran)(-[\d.]+)?")
_WITHOUT_LINKING: Final = frozenset({b"-c", b"-S", b"-E"})
_NEEDING_MORE: Final = (b"--coverage", b"-coverage", b"-ftest-coverage", b"-fmodule", b"-fplugin", b"-wrapper", b"@")
"""The beginnings of arguments with which a compiler locks or maps files, or may do anything."""
_LINKED: Final = re.compile(rb"[^-].*\.(o|obj|a|so[.\d]*)|@.*")
_TRANSLATED: Final = re.compile(
    rb"-[cSE]|-x.*|-flto.*|[^-].*\.(c|cc|cpp|cxx|c\+\+|ii?|mm?|s|f\d*|for|rs)", re.IGNORECASE
)
_PRINTING: Final = re.compile(rb"-E|-MM?|(-o|-MF)?(-|/dev/std.*|/dev/fd/.*)|--emit.*=-|@.*")


def is_gcc(program: str) -> bool:
    """Whether this is a driver of GCC, by its path without symbolic links."""
    return _DRIVER.fullmatch(os.path.basename(program)) is not None


def is_compilation(program: str, arguments: Sequence[bytes]) -> bool:
    """Whether a run of `program` belongs in a compiler jail."""
    if not is_gcc(program) or _WITHOUT_LINKING.isdisjoint(arguments):
        return False
    return not any(argument.startswith(_NEEDING_MORE) for argument in arguments)


def only_links(arguments: Sequence[bytes]) -> bool:
    """Whether a compiler with these arguments links object files, and translates nothing.

    GNU ld alternates small reads and writes of its output.  Serving those costs home more than running it.
    """
    return any(map(_LINKED.fullmatch, arguments)) and not any(map(_TRANSLATED.fullmatch, arguments))


def prints_only_diagnostics(arguments: Sequence[bytes]) -> bool:
    """False if a compiler with these arguments may write its result to standard output."""
    return not any(map(_PRINTING.fullmatch, arguments))


def runs_compilation(pid: int) -> bool:
    """Like `is_compilation`, for a process that has just executed its program.  False if it has ended."""
    try:
        program = os.readlink(f"/proc/{pid}/exe")
        return is_gcc(program) and is_compilation(program, Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"))
    except OSError:
        return False
