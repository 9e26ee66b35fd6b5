"""Reads configuration files within a size limit, and formats messages about errors in them."""

import io
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

from omprotocol.errors import EXIT_FAILED, MosixError

LIMIT_BYTES = 1 << 20
UNDECODABLE = "\ufffd"
"""Stands for bytes that are not UTF-8. Harmless in a comment; a parser must refuse it elsewhere."""


def read_text(path: Path, code: str) -> str:
    """The text of a file, as `read_stream` gives it. Raises OSError too. Blocks."""
    if path.is_fifo():  # opening it would wait for a writer
        raise MosixError(code, f"{path}: this is a FIFO, not a file", EXIT_FAILED)
    with open(path, "rb") as file:
        return read_stream(file, str(path), code)


def read_for_editing(path: Path) -> str:
    """The exact text; empty without a file. Raises OSError, and ValueError past the limits. Blocks."""
    if not path.exists():
        return ""
    if not path.is_file():
        raise ValueError("it is not a regular file")
    with open(path, "rb") as file:
        if len(data := file.read(LIMIT_BYTES + 1)) > LIMIT_BYTES:
            raise ValueError(f"it is too big: the limit is {LIMIT_BYTES >> 20} MiB")
    return data.decode("utf-8", "surrogateescape")


def read_stream(file: BinaryIO, name: str, code: str) -> str:
    """The text, without a byte order mark and with "\n" as the line end.  Closes the file.

    Raises MosixError `code` for more than LIMIT_BYTES characters, and for what is not text in UTF-8.
    """
    with io.TextIOWrapper(file, encoding="utf-8-sig", errors="replace") as decoded:
        text = decoded.read(LIMIT_BYTES + 1)
    if len(text) > LIMIT_BYTES:
        raise MosixError(code, f"{name}: the file is too big: the limit is {LIMIT_BYTES >> 20} MiB", EXIT_FAILED)
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise MosixError(code, f"{place(name, line)}this is not plain text: save the file as UTF-8", EXIT_FAILED)
    return text


def place(name: str, line: int = 0) -> str:
    """The start of a message about a file, such as "/etc/mosix.map, line 3: ". Unknown parts are left out."""
    where = ", ".join(part for part in (name, f"line {line}" if line else "") if part)
    return f"{where}: " if where else ""


def suggestion(word: str, known: Iterable[str]) -> str:
    """A hint for a misspelt word: the nearest of the `known` ones, or else all of them."""
    import difflib  # every command imports this module, and few need a hint

    by_lower_case = {name.lower(): name for name in known}
    near = difflib.get_close_matches(word.lower(), by_lower_case, n=1)
    return f"did you mean {by_lower_case[near[0]]}?" if near else f"known are {', '.join(by_lower_case.values())}"
