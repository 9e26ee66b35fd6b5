"""Reads the scripts and text files that a command line names, to see what the command will start."""

import contextlib
import os
import shutil
from collections.abc import Sequence

_WORDS_MAX, _TEXT_BYTES = 16, 64 << 10


def texts_of(command: Sequence[str]) -> list[str]:
    """The words of the command, and the beginning of each text file that one of its first words names."""
    return [*command, *map(text_named, command[:_WORDS_MAX])]


def text_named(word: str) -> str:
    """The beginning of the text file, or of the script in PATH, that has this name; empty if there is none."""
    path = shutil.which(word) or word
    with contextlib.suppress(OSError):  # the command reports that
        if os.path.isfile(path) and os.path.getsize(path):  # reading a FIFO or a file of /proc could take its data
            with open(path, "rb") as file:
                return "" if b"\0" in (text := file.read(_TEXT_BYTES)) else os.fsdecode(text)
    return ""
