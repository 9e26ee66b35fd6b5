"""The regular files that dumped processes have open.

Field numbers are those of criu 4.2.1, images/{core,fdinfo,regfile}.proto.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

from migrated.images.codec import (
    HEADER_BYTES,
    entries,
    fields,
    filtered,
    numbers_of,
    replace_bytes,
    rewritten,
    set_varints,
    without_field,
)

_FILES_ID = 2
_FD_ID, _FD_KIND, _FD_NUMBER = 1, 3, 4
_REGULAR_KIND = 1
_FILE_ID, _FILE_REGULAR = 2, 3
_FLAGS, _POSITION, _NAME, _IS_EXTERNAL = 2, 3, 6, 9
_FILES = "files.img"
_NOTHING = bytes(HEADER_BYTES)


class Opened(NamedTuple):
    """One descriptor.  `description`: the same for all that lead to one open file; `inode`: 0 when it is not known."""

    fd: int
    path: str
    description: int
    flags: int
    inode: int = 0
    position: int = 0


def regular_files(images: Mapping[str, bytes]) -> dict[int, Opened]:
    """All that are open or mapped, by description; `fd` is -1.  Raises ValueError."""
    files = {}
    for entry in entries(_FILES, images.get(_FILES, _NOTHING)):
        for number, _, value in fields(entry):
            if number == _FILE_REGULAR and isinstance(value, bytes):
                names = [text for field, _, text in fields(value) if field == _NAME and isinstance(text, bytes)]
                description, facts = numbers_of(entry)[_FILE_ID], numbers_of(value)
                files[description] = Opened(
                    -1, os.fsdecode(names[0]), description, facts.get(_FLAGS, 0), position=facts.get(_POSITION, 0)
                )
    return files


def opened_files(images: Mapping[str, bytes]) -> dict[int, list[Opened]]:
    """Of every process in the images, by number.  Raises ValueError."""
    files = regular_files(images)
    found: dict[int, list[Opened]] = {}
    for name, raw in images.items():
        if name.startswith("ids-"):
            table = f"fdinfo-{numbers_of(entries(name, raw)[0]).get(_FILES_ID, 0)}.img"
            numbers = [numbers_of(entry) for entry in entries(table, images.get(table, _NOTHING))]
            found[int(name[4:-4])] = sorted(
                files[one[_FD_ID]]._replace(fd=one.get(_FD_NUMBER, 0))
                for one in numbers
                if one.get(_FD_KIND) == _REGULAR_KIND and one[_FD_ID] in files
            )
    return found


def with_path(images: dict[str, bytes], descriptions: set[int], path: str) -> dict[str, bytes]:
    """The images, in which these open files have `path`, also if they were dumped as external.  Raises ValueError."""

    def named(file: bytes) -> bytes:
        return replace_bytes(without_field(file, _IS_EXTERNAL), _NAME, lambda _: os.fsencode(path))

    def changed(entry: bytes) -> bytes:
        return replace_bytes(entry, _FILE_REGULAR, named) if numbers_of(entry)[_FILE_ID] in descriptions else entry

    return images | {_FILES: rewritten(_FILES, images[_FILES], changed)} if descriptions else images


def as_one(images: dict[str, bytes], description: int, others: set[int]) -> dict[str, bytes]:
    """The images, in which the descriptors of the open files `others` lead to `description`.  Raises ValueError.

    CRIU takes an open file for several when its offset changes between the looks at its descriptors.
    """

    def joined(entry: bytes) -> bytes:
        return set_varints(entry, {_FD_ID: description}) if numbers_of(entry)[_FD_ID] in others else entry

    tables = {name: rewritten(name, raw, joined) for name, raw in images.items() if name.startswith("fdinfo-")}
    files = filtered(_FILES, images[_FILES], lambda entry: numbers_of(entry)[_FILE_ID] not in others)
    return images | tables | {_FILES: files}
