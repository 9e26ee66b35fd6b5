"""Which files are common logs: a job appends to them while other processes read or write them."""

import contextlib
import stat
from collections.abc import Iterable
from typing import Final

from migrated.linux.clock import now
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.use_watch import UseMark, UseWatch

_FILES_MAX: Final = 1024
_REMEMBERED_S: Final = 600.0
"""For how long a file stays one after its last use by another process."""


class CommonLogs:
    """The working directory must be /proc/self/fd."""

    def __init__(self) -> None:
        self._watch = UseWatch()
        self._marked: dict[UseMark, Key] = {}
        self._used_at_s: dict[Key, float] = {}

    def __contains__(self, key: Key) -> bool:
        if key not in self._used_at_s:
            return False
        for mark, _ in self._watch.used():
            if mark in self._marked:
                self._used_at_s[self._marked[mark]] = now()
        return now() < self._used_at_s[key] + _REMEMBERED_S

    def learn(self, files: Iterable[ChangedFile]) -> None:
        """Add those files of an undo log that others have used."""
        for file in files:
            if (file.is_seen or file.has_other_writer) and stat.S_ISREG(file.before.st_mode):
                if file.key in self._used_at_s:
                    self._used_at_s[file.key] = now()
                elif len(self._used_at_s) < _FILES_MAX:
                    self._used_at_s[file.key] = now()
                    with contextlib.suppress(OSError):  # then it is learned again when it has been forgotten
                        self._marked[self._watch.add(file.fd)] = file.key
