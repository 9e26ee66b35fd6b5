"""Classifies an open descriptor by its link in /proc and its status.  Does no I/O.

Device numbers are from Documentation/admin-guide/devices.txt.
"""

import os
import stat
from typing import Final, Literal

from migrated.core.deleted_suffix import DELETED
from migrated.linux.cached_stat import FileStatus

DescriptorKind = Literal[
    "file", "directory", "pipe", "fifo", "tty", "master", "null", "device", "socket", "unix", "anon", "deleted"
]
"""What a descriptor refers to, which decides how it moves.

"tty": a virtual console, a serial line or the slave of a pseudo terminal.  "master": its master.  "null": a device
without state.  "anon": an anonymous inode, such as an eventfd.  "deleted": a regular file without a name.  "unix": a
"socket" that the survey has found to be a unix socket that must be relayed.
"""
ReportedKind = Literal["file", "directory", "pipe", "tty", "device", "socket", "anonymous"]
"""The coarser form in which shims send a DescriptorKind.  The values are part of the migration protocol."""

PTY_MAJORS: Final = range(136, 144)
"""Device numbers of the slaves of pseudo terminals."""
_STATELESS_DEVICES: Final = {(1, 3), (1, 5), (1, 7), (1, 8), (1, 9)}  # null zero full random urandom
_PTMX: Final = (5, 2)
_OTHER_TTY_MAJORS: Final = (4, 5, 204)  # /dev/tty0; /dev/tty and /dev/console; low-density serial ports
_REPORTED: Final[dict[DescriptorKind, ReportedKind]] = {
    "file": "file",
    "deleted": "file",
    "directory": "directory",
    "pipe": "pipe",
    "fifo": "pipe",
    "tty": "tty",
    "master": "tty",
    "null": "device",
    "device": "device",
    "socket": "socket",
    "unix": "socket",
    "anon": "anonymous",
}


def kind_of(link: str, status: FileStatus | os.stat_result) -> DescriptorKind:
    """The kind of a descriptor, from the text and the status of /proc/PID/fd/FD."""
    mode = status.st_mode
    if stat.S_ISFIFO(mode):
        return "pipe" if link.startswith("pipe:[") else "fifo"
    if stat.S_ISSOCK(mode) or link.startswith("socket:["):
        return "socket"
    if link.startswith("anon_inode:"):
        return "anon"
    if stat.S_ISCHR(mode):
        number = (os.major(status.st_rdev), os.minor(status.st_rdev))
        if number in _STATELESS_DEVICES:
            return "null"
        if number == _PTMX:
            return "master"
        return "tty" if number[0] in PTY_MAJORS or (number[0] == 4 and number[1] > 0) else "device"
    if stat.S_ISBLK(mode):
        return "device"
    if stat.S_ISDIR(mode):
        return "directory"
    return "deleted" if status.st_nlink == 0 or link.endswith(DELETED) else "file"


def reported_kind(link: str, status: FileStatus | os.stat_result) -> ReportedKind:
    """`kind_of`, as shims send it.  A block device counts as a file, and a device of the tty driver as a terminal."""
    kind = kind_of(link, status)
    if kind == "device" and stat.S_ISBLK(status.st_mode):
        return "file"
    if kind == "device" and os.major(status.st_rdev) in _OTHER_TTY_MAJORS:
        return "tty"
    return _REPORTED[kind]
