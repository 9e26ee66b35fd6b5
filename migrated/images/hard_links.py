"""Reopen a file whose name was removed by another hard link to it.

Programs write a file under a temporary name, link it into place and remove the first name; so does sem_open(3).  CRIU's
images name a new link to such a file, which does not outlast the dump if the dumped process is left running.  Reads
/proc, and lists the directory of the removed name.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from migrated.core.deleted_suffix import DELETED
from migrated.images.ghost_files import REMAPS
from migrated.images.image import FILES, edit, edit_files, images_of
from migrated.images.messages import RemapType
from migrated.images.open_files import opened_files, regular_files

_TABLES = (FILES, "ids-", "fdinfo-")


def use_hard_links(images_dir: str) -> None:
    """Make CRIU reopen each file whose name was removed through another hard link in the same directory.

    Files without such a link are left to resources/files/.  The dumped processes must still exist, frozen, under the
    PIDs in the images.  Raises ValueError, OSError.
    """
    with edit(Path(images_dir, REMAPS)) as remaps:
        linked = {remap.orig_id for remap in remaps if remap.remap_type == RemapType.LINKED}
        if not linked:
            return
        names = dict(_other_names(images_dir, linked))
        with edit_files(images_dir, "reg") as files:
            for file in files:
                file.name = names.get(file.id, file.name)
        remaps[:] = [remap for remap in remaps if remap.orig_id not in names]


def _other_names(images_dir: str, linked: set[int]) -> Iterator[tuple[int, bytes]]:
    """The id and the other path of each of the open files `linked` that has another name.

    Several files may have lost the same name.  Those that are only mapped cannot be told apart then, and are skipped.
    """
    images = {path.name: path.read_bytes() for kind in _TABLES for path in images_of(images_dir, kind)}
    opened = opened_files(images)
    links = {one.description: [(pid, f"fd/{one.fd}")] for pid, files in opened.items() for one in files}
    for description, file in regular_files(images).items():
        if description in linked:
            with contextlib.suppress(OSError):  # the process was killed
                sources = links.get(description) or [one for pid in opened for one in _mapped(pid, file.path + DELETED)]
                directory = os.path.dirname(file.path)
                others = {name_in(f"/proc/{pid}/root{directory}", f"/proc/{pid}/{link}") for pid, link in sources}
                if len(others) == 1 and (other := others.pop()):
                    yield description, os.fsencode(os.path.join(directory, other))


def _mapped(pid: int, name: str) -> list[tuple[int, str]]:
    links = [f"map_files/{where}" for where in os.listdir(f"/proc/{pid}/map_files")]
    return [(pid, link) for link in links if os.readlink(f"/proc/{pid}/{link}") == name]


def name_in(directory: str, link: str) -> str | None:
    """A name in `directory` of the file that the /proc link `link` leads to; None if it has none.  Raises OSError."""
    status = os.stat(link)
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.inode() == status.st_ino and entry.stat(follow_symlinks=False).st_dev == status.st_dev:
                return entry.name
    return None
