"""Gathers a job's surroundings for a save or a check, and says what they mean for its restart.  Runs as the user."""

import os

import msgspec

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.contents import is_temporary
from migrated.checkpoint.file.frames import FrameWriter
from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.file.surroundings import JobSurroundings, OutsideSharing, SaverSettings
from migrated.checkpoint.restarting.restarter_title import first_start_s
from migrated.checkpoint.saving.copy_rules import LIMIT_VARIABLE, CopyRules
from migrated.checkpoint.saving.temporary_files import TemporaryFiles
from migrated.core.msgpack_paths import encode
from migrated.probe.other_holders import identity
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.known_programs import DATABASE_HEADER
from omprotocol.timeouts import scaled

_ANSWER_S = scaled(300.0)


class KnownSurroundings(msgspec.Struct):
    """The result of the verb `checkpoint.surroundings`.  `is_for_saver`: the caller is a child of the job's saver."""

    saver: SaverSettings
    sharing: OutsideSharing
    is_for_saver: bool


class FoundSurroundings:
    """Create it while the job `pid` is frozen.  Errors are MosixError, with a clause about "it", and OSError."""

    def __init__(self, pid: int, job: SavedJob, path: str, rules: CopyRules) -> None:
        answer = request("checkpoint.surroundings", {"pid": pid}, timeout_s=_ANSWER_S)
        self._known, self._job = msgspec.convert(answer, KnownSurroundings), job
        self._began_s, self.tmpdir = first_start_s(pid) or job.started_s, self._known.saver.tmpdir
        self._temporary = TemporaryFiles(job, path, self.tmpdir, self._began_s, rules.room_bytes())
        self._databases = [] if is_temporary(path) else _temporary_databases(job)

    @property
    def hazards(self) -> list[str]:
        """See OutsideSharing."""
        unseen = ["it reads a pipe or socket from outside"] if self._job.reads_stream else []
        return self._known.sharing.hazards or unseen

    @property
    def unprotected(self) -> list[str]:
        """A clause for each temporary file or folder that a restart could not put back as it was."""
        why = f"is not stored: temporary files must be readable, and together stay within {LIMIT_VARIABLE}"
        advice = "is an open database, which cannot be used once a reboot has removed it: keep it in another folder"
        return [f"{path} {why}" for path in self._temporary.unstored] + [f"{path} {advice}" for path in self._databases]

    def require_safe_end(self) -> None:
        """A saver ends a job only if the next boot can restart it."""
        if self._known.is_for_saver and self.hazards:
            raise MosixError("not-saved", "; ".join(self.hazards))

    def add_to(self, out: FrameWriter) -> None:
        """Write the temporary files, and then the record."""
        known, files = self._known, [file for state in self._job.states for file in state.files]
        outputs = {file.link for file in files if file.kind == "file" and file.flags & os.O_ACCMODE == os.O_WRONLY}
        logs = sorted(path for path in outputs if identity(path) in known.sharing.logs)
        record = JobSurroundings(known.saver, known.sharing, logs, self._temporary.store(out), began_s=self._began_s)
        record.unstored, record.left_out = self._temporary.unstored, self._temporary.left_out
        record.links = self._temporary.hard_links()
        out.add(frames.SURROUNDINGS, encode(record))


def _temporary_databases(job: SavedJob) -> list[str]:
    found, files = [], (file for state in job.states for file in state.files)
    for path in sorted({file.link for file in files if file.kind == "file" and file.flags & os.O_ACCMODE}):
        if is_temporary(path) and os.path.isfile(path):
            with open(path, "rb") as contents:
                found += [path] if contents.read(len(DATABASE_HEADER)) == DATABASE_HEADER else []
    return found
