"""Writes and reads the files of a batch, with their modes and attributes."""

import os
import stat
from collections.abc import Callable
from pathlib import Path

from tests.soak.combinations.batches.kinds import Entry, Files


def write_files(top: Path, files: Files, uid: int) -> None:
    """Make `top` with these files, of this user and group.  Attributes come last, so that no file inherits any."""
    for name, entry in sorted(files.items()):
        if entry.data is None:
            (top / name).mkdir()
        else:
            (top / name).write_bytes(entry.data)
        (top / name).chmod(entry.mode)
        os.chown(top / name, uid, uid)
    for name, entry in files.items():
        for key, value in entry.attributes:
            os.setxattr(top / name, key, value)


def names_in(top: Path) -> list[str]:
    """All paths below `top`, and "."."""
    below = (os.path.join(parent, name) for parent, folders, files in os.walk(top) for name in folders + files)
    return [".", *(os.path.relpath(path, top) for path in below)]


def read_files(top: Path, is_wanted: Callable[[str], bool] = bool) -> Files:
    """Opens only the wanted files, since a reader can keep a job from being recovered."""
    return {name: _entry(top / name) for name in names_in(top) if is_wanted(name)}


def _entry(path: Path) -> Entry:
    mode = path.lstat().st_mode
    attributes = tuple((key, os.getxattr(path, key)) for key in sorted(os.listxattr(path)))
    return Entry(None if stat.S_ISDIR(mode) else path.read_bytes(), stat.S_IMODE(mode), attributes)
