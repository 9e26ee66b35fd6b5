"""The regular files that dumped processes have open.  Works on images in memory, by file name."""

import os
from collections.abc import Mapping
from typing import NamedTuple

from migrated.images.image import FILES, decode, decode_first, encode, files_of_type
from migrated.images.messages import FdType


class DumpedFile(NamedTuple):
    """One descriptor.  `description`: CRIU's id of its open file description; `inode`: 0 if unknown."""

    fd: int
    path: str
    description: int
    flags: int
    inode: int = 0
    position: int = 0
    has_no_flock: bool = False
    """True only if that is known."""
    flock_fd: int = -1
    """The descriptor of the file server that holds its flock(2) lock, if that is known."""


def regular_files(images: Mapping[str, bytes]) -> dict[int, DumpedFile]:
    """All open or mapped regular files, by description; `fd` is -1.  Raises ValueError."""
    files = files_of_type(decode(FILES, images.get(FILES, b"")), "reg")
    return {file.id: DumpedFile(-1, os.fsdecode(file.name), file.id, file.flags, position=file.pos) for file in files}


def opened_files(images: Mapping[str, bytes]) -> dict[int, list[DumpedFile]]:
    """The descriptors of regular files, by PID.  Raises ValueError."""
    files = regular_files(images)
    found: dict[int, list[DumpedFile]] = {}
    for name, raw in images.items():
        if name.startswith("ids-"):
            table = f"fdinfo-{decode_first(name, raw).files_id}.img"
            found[int(name[4:-4])] = sorted(
                files[descriptor.id]._replace(fd=descriptor.fd)
                for descriptor in decode(table, images.get(table, b""))
                if descriptor.type == FdType.REG and descriptor.id in files
            )
    return found


def with_path(images: dict[str, bytes], descriptions: set[int], path: str) -> dict[str, bytes]:
    """The images with these open files reopened from `path`, even if they were external.  Raises ValueError."""
    if not descriptions:
        return images
    entries = list(decode(FILES, images[FILES]))
    for file in files_of_type(entries, "reg"):
        if file.id in descriptions:
            file.name = os.fsencode(path)
            file.ClearField("ext")
    return images | {FILES: encode(FILES, images[FILES], entries)}


def with_positions(images: dict[str, bytes], positions: Mapping[int, int]) -> dict[str, bytes]:
    """The images with other offsets, which are given by description.  Raises ValueError."""
    if not positions:
        return images
    entries = list(decode(FILES, images[FILES]))
    for file in files_of_type(entries, "reg"):
        file.pos = positions.get(file.id, file.pos)
    return images | {FILES: encode(FILES, images[FILES], entries)}


def merge_descriptions(images: dict[str, bytes], description: int, others: set[int]) -> dict[str, bytes]:
    """The images with the open files `others` merged into `description`.  Raises ValueError.

    CRIU records one open file as several if its offset changes while CRIU examines its descriptors.
    """
    files = (entry for entry in decode(FILES, images[FILES]) if entry.id not in others)
    changed = {FILES: encode(FILES, images[FILES], files)}
    for name, raw in images.items():
        if name.startswith("fdinfo-"):
            descriptors = list(decode(name, raw))
            for descriptor in descriptors:
                if descriptor.id in others:
                    descriptor.id = description
            changed[name] = encode(name, raw, descriptors)
    return images | changed
