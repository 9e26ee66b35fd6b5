"""Makes the job's output files fit its checkpoint again.  Whatever that takes away is set aside first."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil

from migrated.checkpoint.file.contents import sync_path
from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import SavedFile
from migrated.checkpoint.restarting.assessment import SET_ASIDE_SUFFIX, RestartAssessment


class OutputFiles:
    """The steps are `create_missing`, `set_aside` and `set_back`.  Before the last, `undo` removes all that is new."""

    def __init__(self, checkpoint: CheckpointFile, assessment: RestartAssessment) -> None:
        self._checkpoint, self._grown = checkpoint, assessment.grown
        self._missing = [one for one in assessment.rewritten if not os.path.exists(one.path)]
        self._changed = [one for one in assessment.rewritten if one not in self._missing]
        self._created: list[str] = []
        self._aside: dict[str, str] = {}
        self.notices: list[str] = []
        """One sentence for each file that `set_back` has begun to change."""

    def create_missing(self) -> None:
        """So that the job can open them."""
        for file in self._missing:
            fd = self._create(file.path)
            os.fchmod(fd, file.mode)
            self._fill(file, fd)

    def set_aside(self) -> None:
        """Copy what `set_back` will take away into a new file beside each."""
        for file, start in (*((one, one.size) for one in self._grown), *((one, 0) for one in self._changed)):
            names = (f"{file.path}{SET_ASIDE_SUFFIX}{number}" for number in itertools.count(1))
            aside = self._aside[file.path] = next(name for name in names if not os.path.lexists(name))
            with open(file.path, "rb") as old, open(self._create(aside), "wb") as new:
                old.seek(start)
                shutil.copyfileobj(old, new)
            sync_path(aside)
            sync_path(os.path.dirname(aside))

    def set_back(self) -> None:
        """Change the files in place, since the job has them open by now."""
        self._created.clear()
        self.notices += [f"{file.path} was missing, and has been put back." for file in self._missing]
        for file in self._grown:
            self.notices.append(
                f"{file.path} is cut back to {file.size} bytes; the rest is in {self._aside[file.path]}."
            )
            os.truncate(file.path, file.size)
        for file in self._changed:
            self.notices.append(f"{file.path} is set back; its later contents are in {self._aside[file.path]}.")
            self._fill(file, os.open(file.path, os.O_WRONLY))

    def undo(self) -> None:
        """Does nothing once `set_back` has begun."""
        while self._created:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._created.pop())

    def _create(self, path: str) -> int:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._created.append(path)
        return fd

    def _fill(self, file: SavedFile, fd: int) -> None:
        assert file.copy is not None
        try:
            self._checkpoint.unpack(file.copy, file.size, fd)
        finally:
            os.close(fd)
