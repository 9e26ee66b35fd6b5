"""Watches a directory as a watch folder does."""

import os
import select
from pathlib import Path
from typing import Self

from migrated.linux import fs_syscalls
from migrated.linux.limits.notify_account import inotify_instance

_PATIENCE_S = 30


class CloseWatch:
    """Reports the files that were open for writing and have been closed."""

    def __init__(self, directory: Path) -> None:
        self._fd = inotify_instance()
        fs_syscalls.inotify_add_watch(self._fd, str(directory), fs_syscalls.CLOSE_WRITE)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._fd)

    def closed(self, at_least: int = 0) -> list[str]:
        """Their names, since the last call."""
        names: list[str] = []
        while select.select([self._fd], [], [], _PATIENCE_S if len(names) < at_least else 0)[0]:
            names += [os.fsdecode(name) for *_, name in fs_syscalls.inotify_events(self._fd)]
        return names
