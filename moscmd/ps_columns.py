"""Finds the columns in the output of ps.  Pure.

Counting words is not enough, because a name can have blanks.  Positions are not enough either, because a field that is
too wide shifts the rest of its line to the right.
"""

import re
import unicodedata
from collections.abc import Sequence

WORD = re.compile(r"[^ ]+")
_OF_NAMES = ("COMMAND", "CMD")


def field_of(line: str, titles: Sequence[re.Match[str]], title: str) -> re.Match[str] | None:
    """The one word of `line` in the column `title`; None if there is none.  `titles`: the words of the header."""
    names = [one[0] for one in titles]
    if title not in names:
        return None
    index = names.index(title)
    heading = titles[index]
    words = list(WORD.finditer(line))[index - sum(name in _OF_NAMES for name in names[:index]) :]  # a name can be blank
    if title == "TTY":  # the only column of interest that is aligned left
        found = (word for word in words if cells(line[: word.start()]) >= heading.start())
    else:
        found = (word for word in words if cells(line[: word.end()]) >= heading.end())
    return next(found, None)


def cells(text: str) -> int:
    """The width of the text on a terminal, by which ps aligns it."""
    return len(text) if text.isascii() else sum(map(_cells_of, text))


def _cells_of(character: str) -> int:
    if unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1
