"""The checkpoint of a job that has finished: it stays, but makes way for the next job.  Errors are OSError."""

import contextlib
import fcntl
import os
from io import BufferedIOBase

from migrated.checkpoint.file.frames import read_frames
from migrated.checkpoint.file.reader import read_beginning, set_fate
from migrated.checkpoint.file.records import JobFate
from omprotocol.errors import MosixError

_PREVIOUS_SUFFIX = ".previous"


def mark_finished(path: str) -> bool:
    """Call it when the job has ended.  Returns False, and changes nothing, if a save has ended the job."""
    is_finished = True
    with contextlib.suppress(FileNotFoundError), open(path, "r+b") as file:  # its user may remove it at once
        fcntl.flock(file, fcntl.LOCK_EX)  # such a save holds the lock until it has set the fate
        if is_finished := _fate(file) not in (None, JobFate.ENDED):
            set_fate(file.fileno(), JobFate.FINISHED)
    return is_finished


def make_way(path: str) -> str:
    """Rename the checkpoint of a finished job, and return its new path; "" if either path has any other file."""
    previous = path + _PREVIOUS_SUFFIX
    if not _is_finished(path) or (os.path.lexists(previous) and not _is_finished(previous)):
        return ""
    os.rename(path, previous)
    return previous


def _is_finished(path: str) -> bool:
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return _fate(file) is JobFate.FINISHED


def _fate(file: BufferedIOBase) -> JobFate | None:
    try:
        return read_beginning(read_frames(file))[0]
    except MosixError:  # it is no checkpoint
        return None
