"""The inotify watches of a process, read from /proc/PID/fdinfo."""

from __future__ import annotations

import contextlib
import os
from typing import NamedTuple

from migrated.linux.procfs import fdinfo_lines
from migrated.probe.fdinfo import inotify_watch

INOTIFY_LINK = "anon_inode:inotify"


class Mark(NamedTuple):
    """One inotify watch: watch descriptor, device in the kernel's encoding, inode number and file handle."""

    number: int
    device: int
    inode: int
    handle_type: int
    handle: bytes


def inotify_descriptors(pid: int) -> list[int]:
    """The inotify descriptors of `pid`; empty if the process is gone."""
    found = []
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{name}") == INOTIFY_LINK:
                    found.append(int(name))
    return found


def watched_kinds(pid: int, number: int) -> int:
    """The union of the masks of the watches of inotify descriptor `number` of `pid`; 0 if it is gone."""
    kinds = 0
    with contextlib.suppress(OSError):
        for line in fdinfo_lines(pid, number):
            if line.startswith("inotify "):
                kinds |= int(inotify_watch(line)["mask"], 16)
    return kinds


def read_marks(pid: int, number: int) -> set[Mark]:
    """The watches of inotify descriptor `number` of `pid`; empty if it is gone."""
    marks = set()
    with contextlib.suppress(OSError):
        for line in fdinfo_lines(pid, number):
            if line.startswith("inotify ") and "f_handle:" in line:
                fields = inotify_watch(line)
                numbers = (int(fields[name], 16) for name in ("wd", "sdev", "ino", "fhandle-type"))
                number, device, inode, handle_type = numbers
                marks.add(Mark(number, device, inode, handle_type, bytes.fromhex(fields["f_handle"])))
    return marks
