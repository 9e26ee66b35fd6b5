"""Puts back the job's closed temporary files.  Whatever is in their way is moved aside, and never removed."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import tempfile

from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import JobFate
from migrated.checkpoint.file.surroundings import TemporaryEntry
from migrated.checkpoint.restarting.new_paths import NewPaths
from omprotocol.temporary_tree import SET_ASIDE_PREFIX, walk


class TemporaryPlan:
    """The constructor only reads.

    `wanted`: what is to be put back, by path.  `surplus`: what is to be moved aside first.  `foreign`: the paths that
    another user has taken.  `lost`: those that are missing and were not stored.
    """

    def __init__(self, checkpoint: CheckpointFile) -> None:
        self._checkpoint, self._around = checkpoint, checkpoint.surroundings
        self.wanted: dict[str, TemporaryEntry] = {}
        self.foreign: list[str] = []
        self.lost = [path for path in self._around.unstored if not os.path.lexists(path)]
        self.aside = ""
        """The folder that has received `surplus`."""
        self.surplus = self._written_since()
        for entry in self._around.temporary:
            self._compare(entry)

    def carry_out(self, undo: contextlib.ExitStack) -> None:
        """Closing `undo` reverts the replacements.  Raises OSError."""
        if self.surplus:
            tmpdir = self._around.saver.tmpdir
            self.aside = tempfile.mkdtemp(prefix=SET_ASIDE_PREFIX, dir=tmpdir if os.path.isdir(tmpdir) else None)
            undo.callback(os.rmdir, self.aside)
        for number, path in enumerate(sorted(self.surplus, reverse=True)):
            kept = shutil.move(path, os.path.join(self.aside, f"{number}-{os.path.basename(path)}"))
            undo.callback(shutil.move, kept, path)
        for entry in self.wanted.values():
            self._create(entry, undo)

    def finish(self) -> None:
        """Set the modes.  That also marks each file as changed since the job's new start, so the next save has it."""
        for entry in reversed(self._around.temporary):
            with contextlib.suppress(FileNotFoundError):  # it was another program's
                if not stat.S_ISLNK(mode := os.lstat(entry.path).st_mode):
                    os.chmod(entry.path, stat.S_IMODE(entry.mode if entry.path in self.wanted else mode))

    def _written_since(self) -> set[str]:
        """What a job that ran on has added or changed in its own TMPDIR.  Its open files are set back elsewhere."""
        saved, tmpdir = {entry.path: entry for entry in self._around.temporary}, self._around.saver.tmpdir
        if self._checkpoint.fate is JobFate.ENDED or tmpdir not in saved:
            return set()
        opened = {file.path for file in self._checkpoint.files} - saved.keys()
        return {path for path, status in walk(tmpdir) if not _is_same(saved.get(path), status)} - opened

    def _compare(self, entry: TemporaryEntry) -> None:
        if entry.path in self.surplus or not os.path.lexists(entry.path):
            self.wanted[entry.path] = entry
        elif (status := os.lstat(entry.path)).st_uid != os.getuid():
            self.foreign.append(entry.path)
        elif stat.S_ISREG(status.st_mode) and status.st_mtime_ns < entry.mtime_ns:
            self.surplus.add(entry.path)  # the restart of a job that was saved earlier has put it back
            self.wanted[entry.path] = entry

    def _create(self, entry: TemporaryEntry, undo: contextlib.ExitStack) -> None:
        path, folder = entry.path, os.path.dirname(entry.path)
        NewPaths().create_parents(path)
        if stat.S_ISDIR(entry.mode):
            os.mkdir(path, 0o700)
        elif stat.S_ISLNK(entry.mode):
            os.symlink(entry.target, path)
        elif stat.S_ISFIFO(entry.mode):
            os.mkfifo(path, 0o600)
        else:
            with tempfile.NamedTemporaryFile(dir=folder) as draft:  # another restart must not find half of the file
                self._checkpoint.unpack(entry.copy, entry.size, draft.fileno())
                os.utime(draft.name, ns=(entry.mtime_ns, entry.mtime_ns))
                os.link(draft.name, path)
        if path in self.surplus:  # what was missing stays, since another restarted job may rely on it by now
            undo.callback(shutil.rmtree if stat.S_ISDIR(entry.mode) else os.unlink, path)
        if not stat.S_ISLNK(entry.mode):
            os.chmod(path, stat.S_IMODE(entry.mode) | (stat.S_IRWXU if stat.S_ISDIR(entry.mode) else 0))


def _is_same(entry: TemporaryEntry | None, status: os.stat_result) -> bool:
    if entry is None or stat.S_IFMT(entry.mode) != stat.S_IFMT(status.st_mode):
        return False
    return stat.S_ISDIR(entry.mode) or (entry.size, entry.mtime_ns) == (status.st_size, status.st_mtime_ns)
