"""Pseudo-terminals in the jail's own devpts instance.

A guest's terminal gets the number that it has at home, so `tty`, ttyname(3) and /dev/pts/N work as they do there.  The
master side goes to the guest shim, which relays it.
"""

import fcntl
import os
import struct
from collections.abc import Collection

from migrated.linux.credentials import give_to

INDEX_LIMIT = 512  # to get number N, all lower numbers must be held open at once
_TIOCGPTN, _TIOCSPTLCK = 0x80045430, 0x40045431
_TTY_GROUP = 5
_DEVPTS = "/dev/pts"


def make_terminal(index: int, uid: int, devpts: str = _DEVPTS) -> tuple[int, int]:
    """Create terminal number `index` in the mount `devpts`, owned by `uid`, and return (master, slave).

    If `index` exceeds INDEX_LIMIT, the lowest free number is used instead.  Raises OSError without devpts.
    """
    opened: list[int] = []
    try:
        while True:
            number, master = _open_master(devpts)
            if number >= index or index > INDEX_LIMIT:
                break
            opened.append(master)
    finally:
        for fd in opened:
            os.close(fd)
    fcntl.ioctl(master, _TIOCSPTLCK, bytes(4))
    slave = os.open(f"{devpts}/{number}", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    give_to(slave, uid, _TTY_GROUP)
    return master, slave


def open_masters(wanted: Collection[int]) -> dict[int, tuple[int, int]]:
    """Create one pseudo-terminal per wanted number.  Returns wanted number -> (actual number, master).

    A number that is taken or exceeds INDEX_LIMIT is replaced by the lowest one left.  The caller owns the masters.
    Raises OSError.
    """
    highest = max((number for number in wanted if number <= INDEX_LIMIT), default=-1)
    opened: dict[int, int] = {}
    try:
        number = -1
        while number < highest or len(opened) < len(wanted):  # the kernel allocates the lowest free number
            number, master = _open_master()
            opened[number] = master
        spare = iter(sorted(opened.keys() - wanted))
        got = {old: old if old in opened else next(spare) for old in sorted(wanted)}
        return {old: (number, opened.pop(number)) for old, number in got.items()}
    finally:
        for master in opened.values():
            os.close(master)


def _open_master(devpts: str = _DEVPTS) -> tuple[int, int]:
    """Create a pseudo-terminal and return its number and its master."""
    master = os.open(f"{devpts}/ptmx", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    (number,) = struct.unpack("=i", fcntl.ioctl(master, _TIOCGPTN, bytes(4)))
    return number, master


def external_key(slave: int) -> str:
    """Return the key by which CRIU refers to this terminal as an external resource."""
    status = os.fstat(slave)
    return f"tty[{status.st_rdev:x}:{status.st_dev:x}]"
