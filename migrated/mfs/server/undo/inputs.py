"""The files that a job has read since its recovery point.  It can repeat its work only while they are unchanged."""

from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.protocol.file_origin import FileOrigin
from migrated.mfs.protocol.inode import Key

INPUTS_MAX: Final = 1 << 16


class Inputs:
    """Each file as it was when it was first read."""

    def __init__(self) -> None:
        self._origins: dict[Key, FileOrigin] = {}
        self.is_complete = True
        self._has_changed = False

    def add(self, origin: FileOrigin) -> None:
        """Too many files do not void the point of a job that changes nothing, so only `verify` reports them."""
        if len(self._origins) < INPUTS_MAX:
            self._origins.setdefault(origin.key, origin)
        else:
            self.is_complete = False

    def add_changed(self) -> None:
        """The job may have read a file that has changed since."""
        self._has_changed = True

    def remove(self, key: Key) -> bool:
        """The job is about to change this file itself.  Returns whether it may have read it.

        Raises CannotUndo if another process has changed it already.
        """
        if (origin := self._origins.get(key)) is None:
            return not self.is_complete
        if not origin.is_intact():
            raise CannotUndo(NotUndone.UNDO_INPUT_CHANGED)
        del self._origins[key]
        return True

    def take_changed(self, key: Key | None = None) -> list[FileOrigin]:
        """Remove and return the files that are no longer where and as they were.  With `key`, look only at that one."""
        known = self._origins.values() if key is None else filter(None, [self._origins.get(key)])
        changed = [origin for origin in known if not origin.is_intact()]
        for origin in changed:
            del self._origins[origin.key]
        return changed

    def verify(self) -> None:
        """Raises CannotUndo unless all files are where and as they were."""
        if not self.is_complete:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        if self._has_changed or not all(origin.is_intact() for origin in self._origins.values()):
            raise CannotUndo(NotUndone.UNDO_INPUT_CHANGED)
