"""Tells a temporary file that a reboot has removed from one that a program may have removed.

Several checkpoints can hold the same file.  After a reboot, the job that is restarted first gets it back, and may
finish with it.  So each such restart leaves a list of its files in /tmp, which the later restarts of that user read.
A list begins with the latest time at which its job may have run.

Jobs that were ended together and are restarted together, as by a shutdown and the next boot, go on side by side.  What
one of them has removed meanwhile would also have gone without the reboot.
"""

import contextlib
import os
import socket
import stat
import tempfile
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from migrated.checkpoint.file.records import JobFate, SavedJob
from migrated.linux.cached_stat import birth_ns
from migrated.probe.status import boot_id
from omprotocol.temporary_tree import EMPTIED_PLACES, FOLDER_PREFIX

LISTS_PLACE = "/tmp"
_PREFIX: Final = f"{FOLDER_PREFIX}restarted-"
_TOGETHER_NS: Final = 600 * 10**9
"""Longer than the saves of a shutdown or the restarts of a boot, and far shorter than a cleaner of /tmp waits."""


class _List(NamedTuple):
    ran_until_ns: int
    restarted_ns: int
    paths: list[str]


class RebootLosses:
    """What has happened to this node's temporary folders since `job` was saved.  The constructor only reads."""

    def __init__(self, job: SavedJob, fate: JobFate) -> None:
        self._saved_ns = job.time_ns
        self._ran_until_ns = job.time_ns if fate is JobFate.ENDED else time.time_ns()
        self.is_rebooted = _is_rebooted(job)
        lists = sorted(_lists_after(job.time_ns)) if self.is_rebooted else []
        self._present_since = {path: one.ran_until_ns for one in lists for path in one.paths}
        together = (one for one in lists if fate is JobFate.ENDED and _is_of_companion(one, job))
        self.had_by_companions = {path for one in together for path in one.paths}
        """The files that were there when another job of the same shutdown was restarted, a moment ago."""

    def include(self, path: str, mtime_ns: int) -> bool:
        """Whether a reboot has emptied the folder of this missing file, and no job can have finished with the file."""
        folder = os.path.dirname(path)
        if not self.is_rebooted or path in self._present_since:
            return False
        if folder in self._present_since and mtime_ns <= self._present_since[folder]:
            return False  # that job may have removed it before the reboot
        if folder in map(os.path.realpath, EMPTIED_PLACES) or not os.path.lexists(folder):
            return True
        return birth_ns(folder) > self._saved_ns

    def record_present(self, paths: Collection[str]) -> None:
        """Tell later restarts that a job has had these files.  Raises OSError."""
        if self.is_rebooted and paths:
            with tempfile.NamedTemporaryFile(prefix=_PREFIX, dir=LISTS_PLACE, delete=False) as file:
                file.write(b"\0".join(map(os.fsencode, (str(self._ran_until_ns), *paths))))


def _lists_after(time_ns: int) -> Iterator[_List]:
    for file in Path(LISTS_PLACE).glob(f"{_PREFIX}*"):
        with contextlib.suppress(FileNotFoundError):  # a cleaner has removed it
            status = file.lstat()
            if status.st_uid == os.getuid() and stat.S_ISREG(status.st_mode) and status.st_mtime_ns > time_ns:
                until_ns, *listed = os.fsdecode(file.read_bytes()).split("\0")
                yield _List(int(until_ns), status.st_mtime_ns, listed)


def _is_of_companion(other: _List, job: SavedJob) -> bool:
    """A list with the very time of the save is that of this job, or of a copy of its checkpoint."""
    is_recent = time.time_ns() - other.restarted_ns < _TOGETHER_NS
    return is_recent and 0 < abs(other.ran_until_ns - job.time_ns) < _TOGETHER_NS


def _is_rebooted(job: SavedJob) -> bool:
    """Also true on another node.  A restarted container keeps its boot id, but gets a new /dev."""
    is_same_boot = (job.boot_id, job.host) == (boot_id(), socket.gethostname())
    return not is_same_boot or os.lstat("/dev/fd").st_ctime_ns > job.time_ns
