"""Reads the command line of a compiler: what a run does, how much, and whether it may start in a compiler jail."""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from omprotocol.known_programs import profile_of

_WITHOUT_LINKING: Final = frozenset({b"-c", b"-S", b"-E"})
_NEEDING_MORE: Final = (
    *(b"--coverage", b"-coverage", b"-ftest-coverage", b"-fprofile-use", b"-fbranch-probabilities", b"-fauto-profile"),
    *(b"-fmodule", b"-fplugin", b"-wrapper", b"@"),
)
"""The beginnings of arguments with which a compiler locks or maps files, or may do anything."""
_LINKED: Final = re.compile(rb"[^-].*\.(o|obj|a|so[.\d]*)|@.*")
_SOURCE: Final = re.compile(rb"[^-].*\.(c|cc|cpp|cxx|c\+\+|ii?|mm?|s|f\d*|for|rs)", re.IGNORECASE)
_TRANSLATED: Final = re.compile(rb"-[cSE]|-x.*|-flto.*|" + _SOURCE.pattern, re.IGNORECASE)
_PRINTING: Final = re.compile(rb"-E|-MM?|(-o|-MF)?(-|/dev/std.*|/dev/fd/.*)|--emit.*=-|@.*")


def is_compilation(program: str, arguments: Sequence[bytes]) -> bool:
    """Whether a run of `program` belongs in a compiler jail: it translates source files and does nothing else."""
    if not profile_of(program).fits_compiler_jail or _WITHOUT_LINKING.isdisjoint(arguments):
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
        return is_compilation(program, _command_line(pid))
    except OSError:
        return False


def source_bytes(pid: int) -> int:
    """The size of the source files of a compiler that has just been executed.  Raises OSError if it has ended.

    0 without -c, -S or -E: such a run may name only the first of many files.  Blocks as long as their file system does.
    """
    arguments, total = _command_line(pid), 0
    for name in () if _WITHOUT_LINKING.isdisjoint(arguments) else filter(_SOURCE.fullmatch, arguments):
        with contextlib.suppress(OSError):  # it is an output, or the compiler will report the error
            total += os.stat(os.path.join(b"/proc/%d/cwd" % pid, name)).st_size
    return total


def _command_line(pid: int) -> list[bytes]:
    return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
