"""Detects changes to names, contents, permissions and mounts in directory trees.

Uses one inotify watch per directory. It misses writes through a mapping, and writes by other clients of a network file
system.
"""

from __future__ import annotations

import os
import select
import time
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.fs_syscalls import DIRECTORY_EVENTS
from migrated.linux.procfs import open_own_mountinfo, parse_mounts

_SELF: Final = 0xC00
"""IN_DELETE_SELF | IN_MOVE_SELF."""
_IGNORED: Final = 0x8000
"""IN_IGNORED: the watch has been removed."""


class TreeChanges:
    """Watches trees, each identified by its top directory. Changes to entries named `unheeded` are ignored."""

    def __init__(self, unheeded: str) -> None:
        self._ignored_name = os.fsencode(unheeded)
        self._fd = fs_syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC)
        self._tops: dict[int, str] = {}
        self._mounts_file = open_own_mountinfo()
        self._mounts = self._mounts_file.read()

    def close(self) -> None:
        """Close the descriptors."""
        os.close(self._fd)
        self._mounts_file.close()

    def add(self, directory: str, top: str) -> None:
        """Watch `directory` as part of the tree `top`. Raises OSError, ENOSPC when there are too many watches."""
        self._tops[fs_syscalls.inotify_add_watch(self._fd, directory, DIRECTORY_EVENTS | _SELF)] = top

    def forget(self, top: str) -> None:
        """Stop watching the tree `top`."""
        for number in [number for number, one in self._tops.items() if one == top]:
            del self._tops[number]
            try:
                fs_syscalls.inotify_rm_watch(self._fd, number)
            except OSError:
                continue  # the directory is gone, and its watch with it

    def wait(self, for_s: float | None) -> set[str]:
        """Wait up to `for_s` seconds for a change. Returns the trees that have changed since the last call."""
        until_s = None if for_s is None else time.monotonic() + for_s
        while True:
            left_s = None if until_s is None else max(0.0, until_s - time.monotonic())
            has_events, _, remounted = select.select([self._fd], [], [self._mounts_file], left_s)
            changed = self._events() if has_events else set()
            if remounted:
                changed |= self._remounted()
            if changed or not (has_events or remounted):
                return changed

    def _events(self) -> set[str]:
        changed: set[str] = set()
        for number, mask, name in fs_syscalls.inotify_events(self._fd):
            if number < 0:  # the event queue overflowed
                changed.update(self._tops.values())
            elif mask & _IGNORED:
                self._tops.pop(number, None)
            elif number in self._tops and name != self._ignored_name:
                changed.add(self._tops[number])
        return changed

    def _remounted(self) -> set[str]:
        """The trees affected by a mount or unmount since the last call."""
        self._mounts_file.seek(0)
        before, self._mounts = self._mounts, self._mounts_file.read()
        changed = set(before.split(b"\n")) ^ set(self._mounts.split(b"\n"))
        points = {os.fsencode(mount.point) for mount in parse_mounts(b"\n".join(changed))}
        tops = {top: os.fsencode(top) for top in self._tops.values()}
        return {
            top
            for top, path in tops.items()
            if any(point == path or point.startswith(path + b"/") or path.startswith(point + b"/") for point in points)
        }
