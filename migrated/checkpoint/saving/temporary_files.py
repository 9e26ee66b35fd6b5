"""Stores the temporary files that a job has closed, and may open again.  Runs as the user, while the job is frozen.

The TMPDIR that mosrun has made holds only the job's files.  In /tmp, /dev/shm and any other TMPDIR nothing says which
program has made a file.  There the job is taken to need each of its user's files and folders that has changed since
the job began, or whose path the job has in its arguments, its environment or its descriptors.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
import time
from collections.abc import Iterator
from pathlib import PurePath
from typing import Final

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.contents import is_temporary
from migrated.checkpoint.file.frames import PLACE, FrameWriter
from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.file.surroundings import TemporaryEntry
from migrated.checkpoint.saving.environment import readable_environment
from migrated.inplace.sparse_file import data_in
from migrated.linux.procfs import read_proc
from migrated.probe.fds import read_descriptors
from migrated.probe.file_users import all_pids
from migrated.probe.maps import maps_lines
from migrated.probe.status import ProcessVanished
from omprotocol.temporary_tree import ENTRIES_MAX, WalkedPath, entries_of, size_of, walk

_PLACES: Final = "/tmp", "/dev/shm"
_FIRST_COPY: Final = 1 << 20
"""Above the numbers of the job's open files."""
_CLOCK_ERROR_S: Final = 0.05


class TemporaryFiles:
    """`unstored` has the files and folders that do not fit into `limit_bytes`.  The constructor raises OSError."""

    def __init__(self, job: SavedJob, checkpoint_path: str, tmpdir: str, limit_bytes: int) -> None:
        self.unstored: list[str] = []
        self._chosen: dict[str, os.stat_result] = {}
        trees = [_tree(tmpdir)] if tmpdir else []
        trees += sorted(_likely_trees(job, checkpoint_path, tmpdir), key=size_of)
        written = _written_files() if any(map(_has_file, trees)) else set()
        opened = set(filter(is_temporary, _open_files(job)))  # they are stored as named files
        for tree in trees:
            closed = [(path, status) for path, status in tree if (os.path.dirname(path), status.st_ino) not in written]
            new = [(path, status) for path, status in closed if path not in self._chosen and path not in opened]
            if len(tree) > ENTRIES_MAX or size_of(new) > limit_bytes:
                self.unstored.append(tree[0][0])
            else:
                self._chosen.update(new)
                limit_bytes -= size_of(new)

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


def _store(path: str, status: os.stat_result, copy: int, out: FrameWriter) -> TemporaryEntry:
    if stat.S_ISREG(status.st_mode):
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            for offset, data in data_in(file.fileno(), 0, status.st_size):
                out.add(frames.DATA, PLACE.pack(copy, offset), data)
    target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
    return TemporaryEntry(path, status.st_mode, status.st_size, status.st_mtime_ns, target, copy)


def _likely_trees(job: SavedJob, checkpoint_path: str, tmpdir: str) -> Iterator[list[WalkedPath]]:
    """A folder is taken whole: a job that found only its newer files would go on without the others."""
    words = _known_words(job)
    known, kept = "\0".join(words) + "\0", {checkpoint_path, *map(str, PurePath(checkpoint_path).parents)}
    age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - min(job.originals.values()) / os.sysconf("SC_CLK_TCK")
    began_s = time.time() - age_s - _CLOCK_ERROR_S
    chosen = {word.removeprefix("TMPDIR=") for word in words if word.startswith("TMPDIR=/")}
    for place in sorted({*map(os.path.realpath, (*_PLACES, *chosen))} - {tmpdir}):
        if place not in kept and place not in _PLACES:
            yield list(itertools.islice(walk(place), 1))
        for path in sorted({*entries_of(place)} - kept - {tmpdir}):
            if any(path + end in known for end in "\0/ ;'\""):
                yield _tree(path)
            elif place not in kept:  # whatever empties it would remove the checkpoint too
                tree = _tree(path)
                if any(status.st_ctime >= began_s for _, status in tree):
                    yield tree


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
        with contextlib.suppress(OSError, ProcessVanished):  # it is another user's, or has ended
            found += [(one.target, one.inode) for one in read_descriptors(pid) if one.access and one.kind != "fifo"]
            found += [(line.name, int(line.inode)) for line in maps_lines(pid, " rw-s ")]
    return {(os.path.dirname(path), inode) for path, inode in found}


def _tree(path: str) -> list[WalkedPath]:
    return list(itertools.islice(walk(path), ENTRIES_MAX + 1))


def _has_file(tree: list[WalkedPath]) -> bool:
    return any(stat.S_ISREG(status.st_mode) for _, status in tree)
