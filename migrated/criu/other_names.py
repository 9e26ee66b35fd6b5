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

from migrated.core.deleted import DELETED
from migrated.criu.images import fields, filter_entries, numbers_of, read_entries, replace_bytes, rewrite, tasks

_FILE_ID, _FILE_REGULAR, _NAME = 2, 3, 6
_REMAPPED, _KIND = 1, 3
_LINKED = 0


def use_other_names(images_dir: str) -> None:
    """Name such files anew.  One without another name beside the lost one stays as it is: the restore refuses it.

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
    lost = _names_of(images_dir, linked)
    found = dict(_other_names(images_dir, set(lost.values())))
    named = {number: found[name] for number, name in lost.items() if name in found}

    def renamed(entry: bytes) -> bytes:
        other = named.get(numbers_of(entry).get(_FILE_ID, 0))
        if other is None:
            return entry
        return replace_bytes(entry, _FILE_REGULAR, lambda file: replace_bytes(file, _NAME, lambda _: other))

    rewrite(Path(images_dir) / "files.img", renamed)
    filter_entries(remaps, lambda entry: numbers_of(entry).get(_REMAPPED, 0) not in named)


def _names_of(images_dir: str, numbers: set[int]) -> dict[int, bytes]:
    names = {}
    for entry in read_entries(str(Path(images_dir) / "files.img")):
        number = numbers_of(entry).get(_FILE_ID, 0)
        if number in numbers:
            regular = next(value for field, _, value in fields(entry) if field == _FILE_REGULAR)
            assert isinstance(regular, bytes)
            names[number] = next(value for field, _, value in fields(regular) if field == _NAME and value != 0)
    return {number: name for number, name in names.items() if isinstance(name, bytes)}


def _other_names(images_dir: str, lost: set[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """(lost name, other name), whole paths."""
    for task in tasks(images_dir):
        for link in _links(task.pid):
            with contextlib.suppress(OSError):  # closed, or in a directory that is gone
                target = os.readlink(link)
                name = os.fsencode(target.removesuffix(DELETED))
                if target.endswith(DELETED) and name in lost:
                    other = _beside(task.pid, os.path.dirname(name), os.stat(link))
                    if other is not None:
                        yield name, other


def _links(pid: int) -> Iterator[str]:
    for directory in ("fd", "map_files"):
        with contextlib.suppress(OSError):
            yield from (f"/proc/{pid}/{directory}/{name}" for name in os.listdir(f"/proc/{pid}/{directory}"))


def _beside(pid: int, directory: bytes, status: os.stat_result) -> bytes | None:
    with os.scandir(b"/proc/%d/root%s" % (pid, directory)) as entries:
        for entry in entries:
            if entry.inode() == status.st_ino and entry.stat(follow_symlinks=False).st_dev == status.st_dev:
                return os.path.join(directory, entry.name)
    return None
