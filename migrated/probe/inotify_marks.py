"""The inotify watches of a process, read from /proc/PID/fdinfo."""

import contextlib
import os
from typing import NamedTuple

from migrated.linux.procfs import fdinfo_lines
from migrated.probe.fdinfo import inotify_watch

INOTIFY_LINK = "anon_inode:inotify"


class Mark(NamedTuple):
    """One inotify watch: the device in the kernel's encoding, and the inode number."""

    device: int
    inode: int


def inotify_descriptors(pid: int) -> list[int]:
    """The inotify descriptors of `pid`; empty if the process is gone."""
    found = []
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{name}") == INOTIFY_LINK:
                    found.append(int(name))
    return found


def has_watches(pid: int, number: int) -> bool:
    """Whether inotify descriptor `number` of `pid` has any; False if it is gone."""
    return bool(read_marks(pid, number))


def read_marks(pid: int, number: int) -> set[Mark]:
    """The watches of inotify descriptor `number` of `pid`; empty if it is gone."""
    with contextlib.suppress(OSError):
        watches = (inotify_watch(line) for line in fdinfo_lines(pid, number) if line.startswith("inotify "))
        return {Mark(int(fields["sdev"], 16), int(fields["ino"], 16)) for fields in watches}
    return set()
