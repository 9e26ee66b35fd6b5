"""Pipes whose two ends are handed to the copy one by one: CRIU knows one name for both, so one gets another.

Field numbers are those of criu 4.2.1, images/{fdinfo,pipe}.proto.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from migrated.images.codec import numbers_of, replace_bytes, rewrite, set_varints

_FILE_PIPE = 18
_PIPE_ID, _FLAGS = 2, 3


def part_pipes(images_dir: str, renamed: Mapping[int, int]) -> None:
    """Give the writing ends of these pipes, by inode, their other numbers.  Raises ValueError, OSError."""

    def parted(entry: bytes) -> bytes:
        numbers = numbers_of(entry)
        if numbers[_PIPE_ID] in renamed and numbers[_FLAGS] & os.O_ACCMODE == os.O_WRONLY:
            return set_varints(entry, {_PIPE_ID: renamed[numbers[_PIPE_ID]]})
        return entry

    if renamed:
        rewrite(Path(images_dir) / "files.img", lambda entry: replace_bytes(entry, _FILE_PIPE, parted))
