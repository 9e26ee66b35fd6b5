"""Answers a guest's question about a path below /dev, /proc or /sys, where that spares it a recall."""

import errno
import os
import stat
from typing import Final

from migrated.jail.served_paths import OF_AN_ANCESTOR, SERVED, TO_A_DEVICE, is_fetched
from migrated.wire.recall_messages import RecallDeclined, RecallWanted

_BYTES_MAX: Final = 4 << 20
_ON_OTHER_FILE_SYSTEMS: Final = ("/dev/shm/", "/proc/sys/fs/binfmt_misc")
"""A lookup there may block: on a user's mount, or on an automounter."""


def answer_about_path(wanted: RecallWanted, pid: int) -> RecallDeclined | None:
    """The answer for a guest of the deputy `pid`; None if only a recall will do.  Does not block."""
    path = os.fsdecode(wanted.path)
    is_plain = path == os.path.normpath(path) and "\0" not in path
    if not is_plain or not path.startswith(tuple(f"{top}/" for top in SERVED)):
        return None
    if path.startswith(_ON_OTHER_FILE_SYSTEMS):
        return None
    here = f"/proc/{pid}{path.removeprefix('/proc/self')}" if path.startswith("/proc/self/") else path
    try:
        if not is_fetched(path):
            mode = os.lstat(here).st_mode
            if not (TO_A_DEVICE.fullmatch(path) and mode & stat.S_IXOTH):  # sysfs has no executable files
                return None
            return RecallDeclined(wanted, 0, mode, os.fsencode(os.readlink(here)) if wanted.is_read else b"")
        status = os.stat(here)
        if OF_AN_ANCESTOR.fullmatch(path) and status.st_uid != os.stat(f"/proc/{pid}").st_uid:
            return None  # root reads more there than the user would
        mode = status.st_mode
        needed = stat.S_IROTH | stat.S_IXOTH * stat.S_ISDIR(mode)  # the shim reads as root
        if mode & needed != needed:
            return None
        content = _read(here) if wanted.is_read else b""
    except FileNotFoundError:
        return RecallDeclined(wanted, errno.ENOENT)
    except OSError:  # the process gets this error at home
        return None
    return RecallDeclined(wanted, 0, mode, content) if len(content) < _BYTES_MAX else None


def _read(path: str) -> bytes:
    """Reads in small pieces, since the kernel refuses a large read of a sysctl."""
    content = bytearray()
    with open(path, "rb", buffering=0) as file:
        while len(content) < _BYTES_MAX and (more := file.read(1 << 16)):
            content += more
    return bytes(content)
