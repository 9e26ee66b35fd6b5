"""What a checkpoint records of the job's surroundings.  These records may only gain fields with defaults."""

import os
import signal

import msgspec
from msgspec.structs import replace

from migrated.checkpoint.file.records import SavedFile, SavedJob
from migrated.images.processes import signal_number


class SaverSettings(msgspec.Struct, frozen=True):
    """How `mosrun --checkpoint` saves a job.  `every_s` is 0 for any other job.

    `tmpdir`: the TMPDIR that mosrun has made for it, if any.  `is_hung_up`: a hangup has stopped it for this save.
    """

    path: str = ""
    every_s: int = 0
    tmpdir: str = ""
    is_hung_up: bool = False


class OutsideSharing(msgspec.Struct):
    """What a job has in common with other processes, in clauses about "it".

    `hazards` would make a restart wrong.  `remarks` leave the job's own result right.  `streams` are pipes
    to a service such as sshd, which a restart replaces like a terminal.  `logs`: the device and inode number of each
    file to which other running programs write through the same offset.
    """

    hazards: list[str] = []
    remarks: list[str] = []
    streams: list[str] = []
    logs: list[tuple[int, int]] = []


class TemporaryEntry(msgspec.Struct, frozen=True):
    """A closed file, a folder, a named pipe or a symbolic link to `target`.  `mode` has the type.  `copy`: see DATA."""

    path: str
    mode: int
    size: int
    mtime_ns: int
    target: str = ""
    copy: int = 0


class HardLinks(msgspec.Struct, frozen=True):
    """The known names of a file that has `count` names."""

    paths: list[str]
    count: int


class JobSurroundings(msgspec.Struct):
    """What a job uses besides its memory and its open files.

    `logs`: the paths of `sharing.logs`.  `temporary` has each folder before its contents.  `unstored`: temporary files
    and folders that the job probably needs, and that were too large.  `left_out`: the others that were not stored.
    `began_s`: the time of the job's first start.  Releases up to 0404d459 did not record the last three fields.
    """

    saver: SaverSettings = SaverSettings()
    sharing: OutsideSharing = msgspec.field(default_factory=OutsideSharing)
    logs: list[str] = []
    temporary: list[TemporaryEntry] = []
    unstored: list[str] = []
    left_out: list[str] | None = None
    links: list[HardLinks] = []
    began_s: float = 0.0

    def adapt(self, job: SavedJob, files: list[SavedFile]) -> None:
        """Undo the stop for a hangup, and let the job append to its common logs, since it gets an offset of its own."""
        files[:] = [replace(one, role="appended") if one.path in self.logs else one for one in files]
        for state in job.states:
            if self.saver.is_hung_up:
                state.stop_signal = 0
                state.pending = [info for info in state.pending if signal_number(info) != signal.SIGSTOP]
            for file in state.files:
                if file.link in self.logs:
                    file.flags |= os.O_APPEND
