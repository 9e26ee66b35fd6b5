"""Guesses from a job's arguments which file it works on, as its label in the timeline.  Pure."""

import re
from collections.abc import Sequence
from typing import Final

from omprotocol.job_stays import FILE_CHARACTERS

_SOURCE: Final = re.compile(rb"\.(c|cc|cp|cpp|cxx|c\+\+|cu|i|ii|m|mm|s|sx|f|f\d\d|for|rs|go|java|adb)\Z", re.IGNORECASE)
_FILE: Final = re.compile(rb"[^-\s][^\s=]*\.[A-Za-z]\w*")
_NAME_NO_INPUT: Final = frozenset({b"-o", b"-MF", b"-MT", b"-MQ", b"-include", b"-imacros", b"-dumpbase"})
"""Options of compilers whose value is not the source, even if its name ends like one."""


def file_of(arguments: Sequence[bytes]) -> str:
    """The first source file; else the output, as of a linker; else the last argument with a suffix; else "".

    A long path loses its beginning.
    """
    pairs = list(zip((b"", *arguments), arguments, strict=False))
    inputs = [word for before, word in pairs if before not in _NAME_NO_INPUT and not word.startswith(b"-")]
    found = (
        next(filter(_SOURCE.search, inputs), None)
        or next((word for before, word in pairs if before == b"-o"), None)
        or next(filter(_FILE.fullmatch, reversed(inputs)), b"")
    )
    return found.decode(errors="replace")[-FILE_CHARACTERS:]
