"""Deleted files that are still open: where a restore makes them anew, for a moment, as NAME.cr.NUMBER.ghost.

That is beside where they were, with a number that no other process's has: two programs that use the same names, as the
jobs of MPI do in /dev/shm, would take each other's away.  Works on images.  Field numbers are those of criu 4.2.1,
images/{fdinfo,regfile,remap-file-path}.proto.
"""

from __future__ import annotations

import os
import re
import secrets
import stat
from functools import partial
from pathlib import Path

from migrated.images.codec import (
    HEADER_BYTES,
    entries,
    fields,
    filtered,
    first_entry,
    numbers_of,
    read_entries,
    replace_bytes,
    rewrite,
    set_varints,
    tasks,
)
from migrated.images.open_files import regular_files

_REMAPPED, _NUMBER, _KIND = 1, 2, 3
_LINKED, _GHOST = 0, 1
_FILE_REGULAR = 3
_FILE_ID, _FLAGS, _NAME, _BUILD_ID = 1, 2, 6, 11
_OWNER, _MODE, _INODE = 1, 3, 5
_REMAPS = "remap-fpath.img"
_NUMBER_BITS = 30
_GHOST_DIRECTORY = re.compile(r"removed\.cr\.[0-9a-f]+\.ghost")


def number_ghosts(images_dir: str) -> None:
    """Give them numbers by chance.  Raises ValueError, OSError."""
    directory = Path(images_dir)
    new: dict[int, int] = {}  # a file that was opened several times has one image

    def renumbered(entry: bytes) -> bytes:
        numbers = numbers_of(entry)
        if numbers.get(_KIND) != _GHOST:
            return entry
        old = numbers[_NUMBER]
        if old not in new:
            new[old] = secrets.randbits(_NUMBER_BITS) | 1 << _NUMBER_BITS
            (directory / f"ghost-file-{old:x}.img").rename(directory / f"ghost-file-{new[old]:x}.img")
        return set_varints(entry, {_NUMBER: new[old]})

    rewrite(directory / _REMAPS, renumbered)


def name_ghost_directories(images_dir: str) -> None:
    """Give removed directories such names, too, in the nearest directory above them that is left.

    CRIU makes each under its old name, and removes that when the process has been told to run.  Should the name be
    another directory's by then, it removes that, or fails, and the process is lost.  The processes of the images are
    still there, under the numbers they have there.  Raises ValueError, OSError.
    """
    directory = Path(images_dir)
    ghosts = {
        file: ghost
        for file, ghost in _ghosts(directory).items()
        if stat.S_ISDIR(numbers_of(first_entry(directory / f"ghost-file-{ghost:x}.img"))[_MODE])
    }
    if not ghosts:
        return
    root = b"/proc/%d/root" % tasks(images_dir)[0].pid
    names: dict[int, bytes] = {}

    def named(ghost: int, old: bytes) -> bytes:
        above = os.path.dirname(old)
        while len(above) > 1 and not os.path.isdir(root + above):
            above = os.path.dirname(above)
        return names.setdefault(ghost, os.path.join(above, b"removed.cr.%x.ghost" % ghost))

    def renamed(file: bytes) -> bytes:
        ghost = ghosts.get(numbers_of(file)[_FILE_ID])
        return file if ghost is None else replace_bytes(file, _NAME, partial(named, ghost))

    rewrite(directory / "files.img", lambda entry: replace_bytes(entry, _FILE_REGULAR, renamed))


def ghost_directories(images: dict[str, bytes]) -> list[str]:
    """Paths of those that a restore of these images makes, and leaves when it is cut off.  Raises ValueError."""
    paths = (file.path for file in regular_files(images).values()) if _REMAPS in images else ()
    return [path for path in paths if _GHOST_DIRECTORY.fullmatch(os.path.basename(path))]


def shelter_ghosts(images_dir: str, uid: int) -> None:
    """Have the restore make those beside the images that it cannot make, or should not, where they were: programs and
    libraries, and what is not `uid`'s.  To be called before the restore.  Raises ValueError, OSError.

    These are mostly libraries of which a newer version has been installed.  What somebody writes to stays where it was,
    since it may grow, unless its user could not make it there.  The caller has the root of the processes.
    """
    directory = Path(images_dir)
    if not (ghosts := _ghosts(directory)):
        return
    files = [file for entry in read_entries(str(directory / "files.img")) for file in _regular(entry)]
    written = {ghosts.get(numbers[_FILE_ID]) for numbers in map(numbers_of, files) if numbers[_FLAGS] & os.O_ACCMODE}

    def sheltered(file: bytes) -> bytes:
        ghost = ghosts.get(numbers_of(file)[_FILE_ID])
        if ghost is None:
            return file
        told = numbers_of(first_entry(directory / f"ghost-file-{ghost:x}.img"))
        is_foreign = told[_OWNER] != uid or any(number == _BUILD_ID for number, _, _ in fields(file))
        is_written = ghost in written
        if (is_written or not is_foreign) and _can_be_made(file, told[_MODE], uid, is_written=is_written):
            return file
        place = directory / f"deleted-{ghost:x}"
        place.mkdir(exist_ok=True)
        return replace_bytes(file, _NAME, lambda name: os.path.join(os.fsencode(place), os.path.basename(name) or b"#"))

    rewrite(directory / "files.img", lambda entry: replace_bytes(entry, _FILE_REGULAR, sheltered))


def _can_be_made(file: bytes, mode: int, uid: int, *, is_written: bool) -> bool:
    """Whether there is a chance that the user can make a ghost of this mode where `file` was, and open it."""
    if not stat.S_ISREG(mode):
        return True
    name = next(value for number, _, value in fields(file) if number == _NAME and isinstance(value, bytes))
    above = next(path for path in Path(os.fsdecode(name)).parents if os.path.lexists(path)).stat()
    if name.endswith(b"/") or not stat.S_ISDIR(above.st_mode):  # the first was made by O_TMPFILE while away
        return False
    may_write = above.st_mode & (stat.S_IWUSR if above.st_uid == uid else stat.S_IWGRP | stat.S_IWOTH)
    return not uid or bool(may_write and mode & stat.S_IRUSR and (mode & stat.S_IWUSR or not is_written))


def without_ghost(images: dict[str, bytes], descriptions: set[int], inode: int) -> tuple[dict[str, bytes], set[int]]:
    """The images without the copy of the deleted file of this inode number, and those of the open files `descriptions`
    that were to be opened from it, or from a link to it.  Raises ValueError.
    """
    if _REMAPS not in images:
        return images, set()
    ghosts: dict[int, str] = {}
    for numbers in map(numbers_of, entries(_REMAPS, images[_REMAPS])):
        if numbers.get(_KIND, _LINKED) == _LINKED and numbers[_REMAPPED] in descriptions:
            ghosts[numbers[_REMAPPED]] = ""
        elif numbers.get(_KIND) == _GHOST and numbers[_REMAPPED] in descriptions:
            name = f"ghost-file-{numbers[_NUMBER]:x}.img"
            if _inode_of(images[name]) == inode:
                ghosts[numbers[_REMAPPED]] = name
    rest = {name: raw for name, raw in images.items() if name not in ghosts.values()}
    rest[_REMAPS] = filtered(_REMAPS, images[_REMAPS], lambda entry: numbers_of(entry)[_REMAPPED] not in ghosts)
    return rest, set(ghosts)


def ghost_inodes(images: dict[str, bytes]) -> set[int]:
    """Numbers of the deleted files of which there are copies in the images.  Raises ValueError."""
    return {_inode_of(image) for name, image in images.items() if name.startswith("ghost-file-")}


def _inode_of(ghost: bytes) -> int:
    start = HEADER_BYTES + 4
    length = int.from_bytes(ghost[HEADER_BYTES:start], "little")  # the contents follow the message
    return numbers_of(ghost[start : start + length]).get(_INODE, 0)


def _ghosts(directory: Path) -> dict[int, int]:
    """The number of its ghost for each open file that has one."""
    remaps = map(numbers_of, read_entries(str(directory / _REMAPS)) if (directory / _REMAPS).exists() else ())
    return {numbers[_REMAPPED]: numbers[_NUMBER] for numbers in remaps if numbers.get(_KIND) == _GHOST}


def _regular(entry: bytes) -> list[bytes]:
    return [value for number, _, value in fields(entry) if number == _FILE_REGULAR and isinstance(value, bytes)]
