"""Tells a temporary file that a reboot has removed from one that a program may have removed.

Several checkpoints can hold the same file.  After a reboot, the job that is restarted first gets it back, and may
finish with it.  So each such restart leaves a list of its files in /tmp, which the later restarts of that user read.
A list begins with the latest time at which its job may have run.
"""

import contextlib
import os
import socket
import stat
import tempfile
import time
from collections.abc import Collection
from pathlib import Path
from typing import Final

from migrated.checkpoint.file.records import JobFate, SavedJob
from migrated.linux.cached_stat import birth_ns
from migrated.probe.status import boot_id
from omprotocol.temporary_tree import EMPTIED_PLACES, FOLDER_PREFIX

LISTS_PLACE = "/tmp"
_PREFIX: Final = f"{FOLDER_PREFIX}restarted-"


class RebootLosses:
    """What has happened to this node's temporary folders since `job` was saved.  The constructor only reads."""

    def __init__(self, job: SavedJob, fate: JobFate) -> None:
        self._saved_ns = job.time_ns
        self._ran_until_ns = job.time_ns if fate is JobFate.ENDED else time.time_ns()
        self.is_rebooted = _is_rebooted(job)
        self._present_since = _listed_after(job.time_ns) if self.is_rebooted else {}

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


def _listed_after(time_ns: int) -> dict[str, int]:
    """Each listed path, with the latest time that begins one of its lists."""
    paths: dict[str, int] = {}
    for file in Path(LISTS_PLACE).glob(f"{_PREFIX}*"):
        with contextlib.suppress(FileNotFoundError):  # a cleaner has removed it
            status = file.lstat()
            if status.st_uid == os.getuid() and stat.S_ISREG(status.st_mode) and status.st_mtime_ns > time_ns:
                until_ns, *listed = os.fsdecode(file.read_bytes()).split("\0")
                paths |= {path: max(int(until_ns), paths.get(path, 0)) for path in listed}
    return paths


def _is_rebooted(job: SavedJob) -> bool:
    """Also true on another node.  A restarted container keeps its boot id, but gets a new /dev."""
    is_same_boot = (job.boot_id, job.host) == (boot_id(), socket.gethostname())
    return not is_same_boot or os.lstat("/dev/fd").st_ctime_ns > job.time_ns
