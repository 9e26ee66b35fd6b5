"""Pseudo terminals of which the images hold the master: they are made before the restore, and handed in.

CRIU would open new ones until it has the number it knows: in vain when another process has that, or takes it meanwhile,
and when a free one lies 32 or more below.  It opens a master as a regular file, and those can be handed in by name.
Works on images only.  Field numbers are those of criu 4.2.1, images/{fdinfo,regfile,tty}.proto.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path

from migrated.images.codec import fields, numbers_of, read_entries, replace_bytes, rewrite, set_varints
from migrated.probe.fds import PTY_MAJORS

_ID, _KIND, _DEVICE, _PTY, _PTY_NUMBER = 1, 2, 8, 12, 1
_PTY_KIND = 1
_FILE_ID, _FILE_REGULAR, _FILE_TERMINAL, _NAME = 2, 3, 19, 6
_END_TERMINAL, _END_FLAGS, _END_REGULAR = 2, 3, 6
OpenMasters = Callable[[Collection[int]], Mapping[int, tuple[int, int]]]
"""For each of the numbers a new pseudo terminal: the number that it really has, and its master."""


def make_masters(images_dir: str, open_masters: OpenMasters) -> dict[str, int]:
    """Make them, and put the numbers that they have got into the images: a descriptor, which the caller owns, for each
    of CRIU's keys.  The restore must be given all of them.  External terminals are left alone.  Raises ValueError,
    OSError.
    """
    terminals, files = Path(images_dir, "tty-info.img"), Path(images_dir, "files.img")
    own = [entry for entry in read_entries(str(terminals)) if _is_own(entry)] if terminals.exists() else []
    if not own:
        return {}
    masters = {numbers_of(entry)[_ID]: _number(entry) for entry in own if not _is_slave(entry)}
    ends = {masters[end[_END_TERMINAL]]: end for end in _open_ends(files) if end[_END_TERMINAL] in masters}
    handed: dict[str, int] = {}
    keys: dict[int, str] = {}
    changes: dict[int, int] = {}
    for old, (number, master) in open_masters(ends.keys()).items():
        os.set_blocking(master, not ends[old][_END_FLAGS] & os.O_NONBLOCK)
        keys[ends[old][_END_REGULAR]] = key = f"dev/pts/master:[{number}]"  # CRIU looks for the slave beside it
        handed[key], changes[old] = master, number
    # For a slave whose master is closed CRIU insists on making one itself: it gets the lowest number that is free.
    hung_up = sorted({_number(entry) for entry in own} - ends.keys())
    for old, (number, master) in zip(hung_up, open_masters(range(len(hung_up))).values(), strict=True):
        os.close(master)
        changes[old] = number
    names = {b"/dev/pts/%d" % old: b"/dev/pts/%d" % new for old, new in changes.items()}
    rewrite(terminals, lambda entry: _renumbered(entry, changes))
    rewrite(files, lambda entry: _renamed(entry, names, keys))
    return handed


def _open_ends(files: Path) -> Iterator[dict[int, int]]:
    for entry in read_entries(str(files)):
        for field, _, value in fields(entry):
            if field == _FILE_TERMINAL and isinstance(value, bytes):
                yield numbers_of(value)


def _is_slave(entry: bytes) -> bool:
    return os.major(numbers_of(entry).get(_DEVICE, 0)) in PTY_MAJORS


def _is_own(entry: bytes) -> bool:
    return numbers_of(entry).get(_KIND) == _PTY_KIND


def _number(entry: bytes) -> int:
    pty = next(value for field, _, value in fields(entry) if field == _PTY and isinstance(value, bytes))
    return numbers_of(pty).get(_PTY_NUMBER, 0)


def _renumbered(entry: bytes, changes: dict[int, int]) -> bytes:
    if not _is_own(entry) or (number := changes.get(_number(entry))) is None:
        return entry
    if _is_slave(entry):
        entry = set_varints(entry, {_DEVICE: os.makedev(PTY_MAJORS[0], number)})
    return replace_bytes(entry, _PTY, lambda pty: set_varints(pty, {_PTY_NUMBER: number}))


def _renamed(entry: bytes, names: dict[bytes, bytes], keys: dict[int, str]) -> bytes:
    key = keys.get(numbers_of(entry)[_FILE_ID])

    def new_name(name: bytes) -> bytes:
        return names.get(name, name) if key is None else f"/{key}".encode()

    return replace_bytes(entry, _FILE_REGULAR, lambda file: replace_bytes(file, _NAME, new_name))
