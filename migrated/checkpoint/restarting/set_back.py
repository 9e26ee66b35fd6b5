"""Makes the job's output files fit its checkpoint again.  Whatever that takes away is set aside first."""

import os

from migrated.checkpoint.file.contents import copy_range
from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import SavedFile
from migrated.checkpoint.restarting.aside_folder import AsideFolder
from migrated.checkpoint.restarting.assessment import RestartAssessment
from migrated.checkpoint.restarting.new_paths import NewPaths
from omprotocol.atomic_file import sync_path
from omprotocol.errors import MosixError


class OutputFiles:
    """The steps are `create_missing`, `set_aside` and `set_back`.  Before the last, `undo` removes all that is new."""

    def __init__(self, checkpoint: CheckpointFile, assessment: RestartAssessment, folder: AsideFolder) -> None:
        self._checkpoint, self._grown, self._emptied = checkpoint, assessment.grown, assessment.emptied
        self._missing = [one for one in assessment.rewritten if not os.path.exists(one.path)]
        self._changed = [one for one in assessment.rewritten if one not in self._missing]
        self._folder, self._journals = folder, assessment.later_journals
        self.new_paths = NewPaths()
        self._aside: dict[str, str] = {}
        self.notices: list[str] = []
        """One sentence for each file that `set_back` has begun to change."""

    def create_missing(self) -> None:
        """So that the job can open them."""
        for file in self._missing:
            self.new_paths.create_parents(file.path)
            fd = self.new_paths.create_file(file.path)
            os.fchmod(fd, file.mode)
            self._fill(file, fd)
            os.utime(file.path, ns=(file.mtime_ns, file.mtime_ns))

    def set_aside(self) -> None:
        """Copy what `set_back` will take away into new files in the folder."""
        starts = {file.path: file.size for file in self._grown}
        starts |= dict.fromkeys([*(file.path for file in self._changed), *self._journals], 0)
        for path, start in starts.items():
            aside = self._aside[path] = self._folder.name_for(path)
            with open(path, "rb") as old, open(self.new_paths.create_file(aside), "wb") as new:
                try:
                    copy_range(old.fileno(), start, new.fileno(), 0, os.fstat(old.fileno()).st_size - start)
                except OSError as error:
                    why = f"{path} cannot be set aside in {self._folder.path} ({error.strerror})"
                    raise MosixError("not-restarted", f"{why}; set XDG_STATE_HOME to another folder") from None
            sync_path(aside)
            sync_path(os.path.dirname(aside))

    def set_back(self) -> None:
        """Change the files in place, since the job has them open by now."""
        self.new_paths.keep()
        self.notices += [f"{file.path} was missing, and has been put back." for file in self._missing]
        for path in self._journals:
            self.notices.append(f"{path} is newer than the checkpoint, and has been moved to {self._aside[path]}.")
            os.unlink(path)
        for file in self._grown:
            self.notices.append(
                f"{file.path} is cut back to {file.size} bytes; the rest is in {self._aside[file.path]}."
            )
            os.truncate(file.path, file.size)
        for file in self._changed:
            self.notices.append(f"{file.path} is set back; its later contents are in {self._aside[file.path]}.")
        for file in (*self._changed, *self._emptied):
            self._fill(file, os.open(file.path, os.O_WRONLY))

    def undo(self) -> None:
        """Does nothing once `set_back` has begun."""
        self.new_paths.remove()
        self._folder.remove_if_empty()

    def _fill(self, file: SavedFile, fd: int) -> None:
        assert file.copy is not None
        try:
            self._checkpoint.unpack(file.copy, file.size, fd)
        finally:
            os.close(fd)
