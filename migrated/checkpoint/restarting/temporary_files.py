"""Puts back temporary files.

The job is known to have written its open outputs and the files in its own TMPDIR.  Any other file in the checkpoint may
be another program's.  Such a file is never replaced.  If it is missing, it is put back where a reboot has removed it.
Otherwise a cleaner may have taken it from this job, or another job may have finished with it, and the user must decide.
"""

import contextlib
import os
import shutil
import stat
import tempfile

from migrated.checkpoint.file.contents import is_temporary
from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import JobFate, SavedFile
from migrated.checkpoint.file.surroundings import TemporaryEntry
from migrated.checkpoint.restarting.aside_folder import AsideFolder
from migrated.checkpoint.restarting.new_paths import NewPaths
from migrated.checkpoint.restarting.reboot_losses import RebootLosses
from omprotocol.atomic_file import sync_path
from omprotocol.temporary_tree import walk


class TemporaryPlan:
    """What a restart does with each temporary file.  The constructor only reads.

    `leaves_missing`: the files that are `unexplained` stay missing; otherwise they are `wanted`.
    """

    def __init__(self, checkpoint: CheckpointFile, *, leaves_missing: bool = False) -> None:
        self._checkpoint, self._around = checkpoint, checkpoint.surroundings
        self._saved = {entry.path: entry for entry in self._around.temporary}
        self._opened = {file.path for file in checkpoint.files}
        self._links = {path: file.paths for file in self._around.links for path in file.paths}
        self._losses, self._leaves_missing = RebootLosses(checkpoint.job, checkpoint.fate), leaves_missing
        self.is_rebooted = self._losses.is_rebooted
        self.surplus = self._written_since()
        """What is to be moved out of the job's own TMPDIR."""
        self.unexplained: list[str] = []
        """What may be another program's, and is missing for another cause than a reboot."""
        self.wanted: dict[str, TemporaryEntry] = {}
        """What is to be put back then, by path.  The rest is left as it is:"""
        self.foreign: list[str] = []
        """Paths that another user has taken."""
        self.older: list[str] = []
        """What a reboot has left in an older version."""
        self.changed: list[str] = []
        """What somebody has edited since the save."""
        left: set[str] = set()
        for entry in self._around.temporary:
            if os.path.dirname(entry.path) in left or not self._compare(entry):
                left.add(entry.path)
        for file in checkpoint.files:
            self._compare_open(file)

    def is_own(self, path: str) -> bool:
        """Whether it is the job's own TMPDIR, or lies in it."""
        return bool(tmpdir := self._around.saver.tmpdir) and f"{path}/".startswith(f"{tmpdir}/")

    def carry_out(self, aside: AsideFolder, undo: contextlib.ExitStack) -> None:
        """Closing `undo` reverts the replacements.  Raises OSError, MosixError."""
        undo.callback(aside.remove_if_empty)
        for path in sorted(path for path in self.surplus if os.path.dirname(path) not in self.surplus):
            undo.callback(shutil.move, shutil.move(path, aside.name_for(path), _copy), path, _copy)
        # Any other file that was missing stays, since another restarted job may rely on it by now.
        reverted = self.surplus | {file.path for file in self._checkpoint.files if file.is_output}
        for entry in self.wanted.values():
            self._create(entry)
            if entry.path in reverted:
                undo.callback(shutil.rmtree if stat.S_ISDIR(entry.mode) else os.unlink, entry.path)
        common = (path for path in self._saved.keys() - reverted if not self.is_own(path))
        self._losses.record_present([path for path in common if os.path.lexists(path)])

    def finish(self) -> None:
        """Give the new folders their modes and times, now that they are filled."""
        for entry in reversed(self.wanted.values()):
            if stat.S_ISDIR(entry.mode):
                with contextlib.suppress(FileNotFoundError):  # it was another restarted job's
                    _set_attributes(entry.path, entry)

    def _written_since(self) -> set[str]:
        """What a job that ran on has added or changed in its own TMPDIR.  Its open files are set back elsewhere."""
        if self._checkpoint.fate is JobFate.ENDED or (tmpdir := self._around.saver.tmpdir) not in self._saved:
            return set()
        unsaved = {*self._opened, *self._around.unstored, *(self._around.left_out or ())} - self._saved.keys()
        return {path for path, _ in walk(tmpdir) if not self._is_unchanged(path)} - unsaved

    def _compare(self, entry: TemporaryEntry) -> bool:
        """Returns whether the job will find it as it was."""
        path = entry.path
        if path in self.surplus or os.path.dirname(path) in self.wanted or not os.path.lexists(path):
            is_settled = self.is_own(path) or os.path.dirname(path) in self.wanted
            if not is_settled and path in self._losses.had_by_companions:
                return False
            if not (is_settled or self._losses.include(path, entry.mtime_ns)):
                self.unexplained.append(path)
                if self._leaves_missing:
                    return False
            self.wanted[path] = entry
            return True
        if (status := os.lstat(path)).st_uid != os.getuid():
            self.foreign.append(path)
        elif self._is_unchanged(path):
            return True
        else:  # the restart of a job that was saved earlier may have put back an older version
            (self.older if self.is_rebooted and status.st_mtime_ns < entry.mtime_ns else self.changed).append(path)
        return False

    def _compare_open(self, file: SavedFile) -> None:
        may_create = self.is_own(file.path) or (is_temporary(file.path) and (file.is_output or self.is_rebooted))
        if may_create and file.copy is not None and not os.path.lexists(file.path):
            mode = stat.S_IFREG | file.mode
            self.wanted[file.path] = TemporaryEntry(file.path, mode, file.size, file.mtime_ns, copy=file.copy)

    def _is_unchanged(self, path: str) -> bool:
        entry, status = self._saved.get(path), os.lstat(path)
        if entry is None or stat.S_IFMT(entry.mode) != stat.S_IFMT(status.st_mode):
            return False
        if stat.S_ISLNK(entry.mode):
            return os.readlink(path) == entry.target
        times_ns = entry.mtime_ns, entry.mtime_ns // 10**9 * 10**9  # a copy from an archive may have whole seconds
        return not stat.S_ISREG(entry.mode) or (status.st_size == entry.size and status.st_mtime_ns in times_ns)

    def _create(self, entry: TemporaryEntry) -> None:
        NewPaths().create_parents(path := entry.path)
        if stat.S_ISDIR(entry.mode):
            os.mkdir(path, 0o700)
            os.chmod(path, stat.S_IMODE(entry.mode) | stat.S_IRWXU)
        elif stat.S_ISLNK(entry.mode):
            os.symlink(entry.target, path)
            os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)
        elif stat.S_ISFIFO(entry.mode):
            os.mkfifo(path, 0o600)
            _set_attributes(path, entry)
        elif other_name := self._other_name(path):
            os.link(other_name, path)
        else:
            with tempfile.NamedTemporaryFile(dir=os.path.dirname(path)) as draft:  # no other job may find half of it
                self._checkpoint.unpack(entry.copy, entry.size, draft.fileno())
                _set_attributes(draft.name, entry)
                os.link(draft.name, path)

    def _other_name(self, path: str) -> str:
        """An existing hard link of the file that `path` was; "" if it has none."""
        names = (name for name in self._links.get(path, ()) if os.path.lexists(name) and name not in self.foreign)
        return next((name for name in names if name in self._opened or self._is_unchanged(name)), "")


def _set_attributes(path: str, entry: TemporaryEntry) -> None:
    os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns))
    os.chmod(path, stat.S_IMODE(entry.mode))


def _copy(source: str, target: str) -> None:
    """For a move to another file system.  A named pipe or a socket has no contents."""
    if stat.S_ISREG(mode := os.lstat(source).st_mode):
        sync_path(shutil.copy2(source, target))
    else:
        os.mknod(target, mode)
