"""The relay terminal a guest gets inside its jail.

Made in the jail's own devpts with the number that the terminal has at home, so that its name (`tty`,
ttyname, opening /dev/pts/N) is home's as well. The master side goes to the supervisor, which relays it.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Collection

INDEX_LIMIT = 512  # each lower number costs an open descriptor while it is being reached
_TIOCGPTN, _TIOCSPTLCK = 0x80045430, 0x40045431
_TTY_GROUP = 5


def make_terminal(index: int, uid: int) -> tuple[int, int]:
    """(master, slave) of /dev/pts/<index>, or of the lowest free number above INDEX_LIMIT. OSError without
    devpts.
    """
    opened: list[int] = []
    try:
        while True:
            number, master = _open_master()
            if number >= index or index > INDEX_LIMIT:
                break
            opened.append(master)
    finally:
        for fd in opened:
            os.close(fd)
    fcntl.ioctl(master, _TIOCSPTLCK, bytes(4))
    path = f"/dev/pts/{number}"
    os.chown(path, uid, _TTY_GROUP)
    return master, os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)


def open_masters(wanted: Collection[int]) -> dict[int, tuple[int, int]]:
    """A new pseudo terminal for each of these numbers: the number that it has, and its master, which the caller owns.

    That is the wanted one unless it is taken or above INDEX_LIMIT, and the lowest that is left then.  Raises OSError.
    """
    highest = max((number for number in wanted if number <= INDEX_LIMIT), default=-1)
    opened: dict[int, int] = {}
    try:
        number = -1
        while number < highest or len(opened) < len(wanted):  # the kernel gives the lowest that is free
            number, master = _open_master()
            opened[number] = master
        spare = iter(sorted(opened.keys() - wanted))
        got = {old: old if old in opened else next(spare) for old in sorted(wanted)}
        return {old: (number, opened.pop(number)) for old, number in got.items()}
    finally:
        for master in opened.values():
            os.close(master)


def _open_master() -> tuple[int, int]:
    """The number of a new pseudo terminal, and its master."""
    master = os.open("/dev/pts/ptmx", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    (number,) = struct.unpack("=i", fcntl.ioctl(master, _TIOCGPTN, bytes(4)))
    return number, master


def external_key(slave: int) -> str:
    """CRIU's name for this terminal as an external one."""
    status = os.fstat(slave)
    return f"tty[{status.st_rdev:x}:{status.st_dev:x}]"
