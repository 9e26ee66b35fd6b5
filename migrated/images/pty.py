"""Pseudo terminals whose master is in the images: open them before the restore, and pass them to CRIU.

CRIU would open new ones until it gets the number that it dumped.  That fails if another process has or takes the
number, or if a free number lies 32 or more below it.  CRIU opens a master as a regular file, and a regular file can be
passed in by name (`--inherit-fd`).
"""

import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from migrated.images.image import FILES, edit, edit_files, files_of_type, read
from migrated.images.messages import Entry, TtyType
from migrated.probe.fd_kinds import PTY_MAJORS

OpenMasters = Callable[[Collection[int]], Mapping[int, tuple[int, int]]]
"""Opens a pseudo terminal for each wanted number; maps that number to the one it got and its master descriptor."""


def make_masters(images_dir: str, open_masters: OpenMasters) -> dict[str, int]:
    """Open the pseudo terminals, and write their new numbers into the images.  External terminals are left alone.

    Returns the masters by their `--inherit-fd` key.  The caller owns them and must pass all to the restore.
    Raises ValueError, OSError.
    """
    with edit(Path(images_dir, "tty-info.img")) as terminals:
        ptys = [terminal for terminal in terminals if terminal.type == TtyType.PTY]
        if not ptys:
            return {}
        inherited, keys, numbers = _open_ptys(images_dir, ptys, open_masters)
        for terminal in ptys:
            terminal.pty.index = numbers[terminal.pty.index]
            if _is_slave(terminal):
                terminal.rdev = os.makedev(PTY_MAJORS[0], terminal.pty.index)
    names = {b"/dev/pts/%d" % old: b"/dev/pts/%d" % new for old, new in numbers.items()}
    with edit_files(images_dir, "reg") as files:
        for file in files:
            file.name = f"/{keys[file.id]}".encode() if file.id in keys else names.get(file.name, file.name)
    return inherited


def _open_ptys(
    images_dir: str, ptys: list[Entry], open_masters: OpenMasters
) -> tuple[dict[str, int], dict[int, str], dict[int, int]]:
    """Open new pseudo terminals for the dumped `ptys`.

    Returns three maps: `--inherit-fd` key -> master, id of the master's regular file -> key, and old terminal number ->
    new number.
    """
    masters = {terminal.id: terminal.pty.index for terminal in ptys if not _is_slave(terminal)}
    opened = files_of_type(read(Path(images_dir, FILES)), "tty")
    ends = {masters[end.tty_info_id]: end for end in opened if end.tty_info_id in masters}
    inherited: dict[str, int] = {}
    keys: dict[int, str] = {}
    numbers: dict[int, int] = {}
    for old, (number, master) in open_masters(ends.keys()).items():
        os.set_blocking(master, not ends[old].flags & os.O_NONBLOCK)
        keys[ends[old].regf_id] = key = f"dev/pts/master:[{number}]"  # CRIU looks for the slave in the same directory
        inherited[key], numbers[old] = master, number
    # For a slave whose master is closed, CRIU always opens a master itself, which gets the lowest free number.
    hung_up = sorted({terminal.pty.index for terminal in ptys} - ends.keys())
    for old, (number, master) in zip(hung_up, open_masters(range(len(hung_up))).values(), strict=True):
        os.close(master)
        numbers[old] = number
    return inherited, keys, numbers


def _is_slave(terminal: Entry) -> bool:
    return os.major(terminal.rdev) in PTY_MAJORS
