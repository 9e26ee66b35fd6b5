"""Stores the temporary files that a job has closed, and may open again.  Runs as the user, while the job is frozen.

The TMPDIR that mosrun has made holds only the job's files.  In /tmp, /dev/shm and any other TMPDIR nothing says which
program uses a file.  There the job is taken to need each of its user's files and folders that has been changed or read
since the job began, or whose path the job has in its arguments, its environment or its descriptors.  The rest is only
listed, so that a restart can say what is gone.
"""

import contextlib
import itertools
import os
import stat
from collections.abc import Iterator
from pathlib import PurePath
from typing import Final

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.contents import is_temporary
from migrated.checkpoint.file.frames import PLACE, FrameWriter
from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.file.surroundings import HardLinks, TemporaryEntry
from migrated.checkpoint.saving.environment import readable_environment
from migrated.core.errors import ProcessGone
from migrated.inplace.sparse_file import data_in
from migrated.linux.procfs import read_proc
from migrated.probe.fds import read_descriptors
from migrated.probe.file_users import all_pids
from migrated.probe.maps import maps_lines
from omprotocol.temporary_tree import EMPTIED_PLACES, ENTRIES_MAX, FOLDER_PREFIX, WalkedPath, entries_of, size_of, walk

_Tree = list[WalkedPath]
_FIRST_COPY: Final = 1 << 20
"""Above the numbers of the job's open files."""
_CLOCK_ERROR_S: Final = 0.05
_RELATIME_S: Final = 86400
"""For so long after a read, the kernel does not record further reads of a file."""
_PERHAPS_READ_BYTES: Final = 64 << 20
"""The room for the files of which it is therefore not known whether they have been read since the job began."""


class TemporaryFiles:
    """The choice of files for one save.  `unstored`, `left_out`: see JobSurroundings.  Errors are OSError."""

    def __init__(self, job: SavedJob, checkpoint_path: str, tmpdir: str, began_s: float, limit_bytes: int) -> None:
        self.unstored: list[str] = []
        self.left_out: list[str] = []
        self._chosen: dict[str, os.stat_result] = {}
        self._opened, self._room_bytes = set(_open_files(job)), limit_bytes
        used, perhaps_read = self._search(job, checkpoint_path, tmpdir, began_s - _CLOCK_ERROR_S)
        used = [_tree(tmpdir), *used] if tmpdir else used
        self._written = _written_files() if any(map(_has_file, used + perhaps_read)) else set()
        for tree in used:
            self._choose(tree, otherwise=self.unstored)
        self._room_bytes = min(self._room_bytes, _PERHAPS_READ_BYTES)
        for tree in perhaps_read:
            self._choose(tree, otherwise=self.left_out)

    def store(self, out: FrameWriter) -> list[TemporaryEntry]:
        """Add their contents.  Raises OSError."""
        entries = []
        for copy, path in enumerate(sorted(self._chosen), _FIRST_COPY):
            try:
                entries.append(_store(path, self._chosen[path], copy, out))
            except FileNotFoundError:
                continue  # it was another program's
            except PermissionError:
                self.unstored.append(path)
        return entries

    def hard_links(self) -> list[HardLinks]:
        """The stored or open files that have several names."""
        files: dict[tuple[int, int], HardLinks] = {}
        opened = {path: os.lstat(path) for path in self._opened if os.path.lexists(path)}
        for path, status in sorted((opened | self._chosen).items()):
            if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
                files.setdefault((status.st_dev, status.st_ino), HardLinks([], status.st_nlink)).paths.append(path)
        return list(files.values())

    def _search(
        self, job: SavedJob, checkpoint_path: str, tmpdir: str, began_s: float
    ) -> tuple[list[_Tree], list[_Tree]]:
        """The trees that have been used since `began_s`, and those that may have been read, the smallest first.

        A folder is taken whole: a job that found only its newer files would go on without the others.
        """
        words, used, perhaps_read = _known_words(job), list[_Tree](), list[_Tree]()
        known, kept = "\0".join(words) + "\0", {checkpoint_path, *map(str, PurePath(checkpoint_path).parents)}
        chosen = {word.removeprefix("TMPDIR=") for word in words if word.startswith("TMPDIR=/")}
        for place in sorted({*map(os.path.realpath, (*EMPTIED_PLACES, *chosen))} - {tmpdir}):
            if place not in kept and place not in EMPTIED_PLACES:
                used.append(list(itertools.islice(walk(place), 1)))
            for path in sorted({*entries_of(place)} - kept - {tmpdir}):
                is_named = any(path + end in known for end in "\0/ ;'\"")
                if not is_named and (place in kept or os.path.basename(path).startswith(FOLDER_PREFIX)):
                    continue  # whatever empties the place removes the checkpoint too; or the folder is another job's
                tree = _tree(path)
                if any(is_named or max(status.st_ctime, _read_s(status)) >= began_s for _, status in tree):
                    used.append(tree)
                elif any(_read_s(status) >= began_s - _RELATIME_S for _, status in tree):
                    perhaps_read.append(tree)
                elif os.access(path, os.R_OK) and (os.path.isfile(path) or os.path.isdir(path)):
                    self.left_out.append(path)
        return sorted(used, key=size_of), sorted(perhaps_read, key=size_of)

    def _choose(self, tree: _Tree, *, otherwise: list[str]) -> None:
        """Take the closed files of `tree` if they all fit.  The job's open files are stored as named files."""
        own = {status.st_ino for path, status in tree if path in self._opened}
        new: _Tree = []
        for path, status in tree:
            is_written = (os.path.dirname(path), status.st_ino) in self._written
            if is_written and status.st_ino not in own:
                self.left_out.append(path)
            elif path not in self._chosen and not (path in self._opened and (is_written or is_temporary(path))):
                new.append((path, status))
        if len(tree) > ENTRIES_MAX or size_of(new) > self._room_bytes:
            otherwise.append(tree[0][0])
        else:
            self._chosen.update(new)
            self._room_bytes -= size_of(new)


def _store(path: str, status: os.stat_result, copy: int, out: FrameWriter) -> TemporaryEntry:
    if stat.S_ISREG(status.st_mode):
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME), "rb") as file:
            for offset, data in data_in(file.fileno(), 0, status.st_size):
                out.add(frames.DATA, PLACE.pack(copy, offset), data)
    target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
    return TemporaryEntry(path, status.st_mode, status.st_size, status.st_mtime_ns, target, copy)


def _read_s(status: os.stat_result) -> float:
    """The last recorded read of a file, or 0.  Folders do not count, since each save reads them."""
    return status.st_atime if stat.S_ISREG(status.st_mode) and status.st_atime_ns > status.st_ctime_ns else 0.0


def _open_files(job: SavedJob) -> Iterator[str]:
    for state in job.states:
        yield from (file.link for file in state.files if file.kind == "file")
        yield from (one.name for one in state.mappings if one.is_file)


def _known_words(job: SavedJob) -> set[str]:
    words: set[str] = set()
    for pid in job.originals:
        words.update(os.fsdecode(read_proc(pid, "cmdline")).split("\0"), readable_environment(pid))
    for state in job.states:
        words.update([state.cwd], (file.link for file in state.files), (one.name for one in state.mappings))
    return words


def _written_files() -> set[tuple[str, int]]:
    """The folder and inode number of each file that a process of this user has open for writing, or mapped shared.

    Those of the job are saved as open files.  A copy of the others would be out of date at once.
    """
    found: list[tuple[str, int]] = []
    for pid in all_pids():
        with contextlib.suppress(OSError, ProcessGone):  # it is another user's, or has ended
            found += [(one.target, one.inode) for one in read_descriptors(pid) if one.access and one.kind != "fifo"]
            found += [(line.name, int(line.inode)) for line in maps_lines(pid, " rw-s ")]
    return {(os.path.dirname(path), inode) for path, inode in found}


def _tree(path: str) -> _Tree:
    return list(itertools.islice(walk(path), ENTRIES_MAX + 1))


def _has_file(tree: _Tree) -> bool:
    return any(stat.S_ISREG(status.st_mode) for _, status in tree)
