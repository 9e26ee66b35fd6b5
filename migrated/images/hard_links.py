"""Open files whose own name is gone, but which have another: they are opened by that one.

Programs write a file under a passing name, link it to its place and remove the first name; so does sem_open(3).  CRIU
gives such a file a link for the restore, but takes it away at once when the process is to go on.  Works on images,
reads /proc, and lists the directory of the lost name.  Field numbers are those of criu 4.2.1, images/{fdinfo,regfile,
remap-file-path}.proto.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from migrated.core.deleted_suffix import DELETED
from migrated.images.codec import filter_entries, numbers_of, read_entries, replace_bytes, rewrite
from migrated.images.open_files import opened_files, regular_files

_FILE_ID, _FILE_REGULAR, _NAME = 2, 3, 6
_REMAPPED, _KIND = 1, 3
_LINKED = 0
_TABLES = ("files.img", "ids-*.img", "fdinfo-*.img")


def use_other_names(images_dir: str) -> None:
    """Name such files anew.  One without another name beside the lost one stays as it is: see shim/home_files.py.

    The processes of the images are still there, frozen, under the numbers they have there.  Raises ValueError, OSError.
    """
    remaps = Path(images_dir) / "remap-fpath.img"
    if not remaps.exists():
        return
    linked = {
        numbers.get(_REMAPPED, 0)
        for numbers in map(numbers_of, read_entries(str(remaps)))
        if numbers.get(_KIND, _LINKED) == _LINKED
    }
    if not linked:
        return
    named = dict(_other_names(images_dir, linked))

    def renamed(entry: bytes) -> bytes:
        other = named.get(numbers_of(entry).get(_FILE_ID, 0))
        if other is None:
            return entry
        return replace_bytes(entry, _FILE_REGULAR, lambda file: replace_bytes(file, _NAME, lambda _: other))

    rewrite(Path(images_dir) / "files.img", renamed)
    filter_entries(remaps, lambda entry: numbers_of(entry).get(_REMAPPED, 0) not in named)


def _other_names(images_dir: str, linked: set[int]) -> Iterator[tuple[int, bytes]]:
    """The other name, a whole path, for those of the open files `linked` that have one.

    Several may have lost the same name.  Those that are only mapped cannot be told apart then, and get none.
    """
    images = {path.name: path.read_bytes() for kind in _TABLES for path in Path(images_dir).glob(kind)}
    opened = opened_files(images)
    links = {one.description: [(pid, f"fd/{one.fd}")] for pid, files in opened.items() for one in files}
    for description, file in regular_files(images).items():
        if description in linked:
            with contextlib.suppress(OSError):  # it has been killed
                places = links.get(description) or [one for pid in opened for one in _mapped(pid, file.path + DELETED)]
                directory = os.path.dirname(file.path)
                others = {name_in(f"/proc/{pid}/root{directory}", f"/proc/{pid}/{link}") for pid, link in places}
                if len(others) == 1 and (other := others.pop()):
                    yield description, os.fsencode(os.path.join(directory, other))


def _mapped(pid: int, name: str) -> list[tuple[int, str]]:
    links = [f"map_files/{where}" for where in os.listdir(f"/proc/{pid}/map_files")]
    return [(pid, link) for link in links if os.readlink(f"/proc/{pid}/{link}") == name]


def name_in(directory: str, link: str) -> str | None:
    """A name that this file in /proc has in `directory`, which may be gone.  Raises OSError."""
    status = os.stat(link)
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.inode() == status.st_ino and entry.stat(follow_symlinks=False).st_dev == status.st_dev:
                return entry.name
    return None
