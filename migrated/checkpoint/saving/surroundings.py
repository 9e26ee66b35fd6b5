"""Gathers a job's surroundings for a save or a check, and says what they mean for its restart.  Runs as the user."""

from __future__ import annotations

import os

import msgspec

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.frames import FrameWriter
from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.file.surroundings import JobSurroundings, OutsideSharing, SaverSettings
from migrated.checkpoint.saving.copy_rules import LIMIT_VARIABLE, CopyRules
from migrated.checkpoint.saving.temporary_files import TemporaryFiles
from migrated.core.msgpack_paths import encode
from migrated.probe.other_holders import identity
from omprotocol.control import request
from omprotocol.errors import MosixError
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
        self._known, self._job, self._path = msgspec.convert(answer, KnownSurroundings), job, path
        self._temporary = TemporaryFiles(job, path, self._known.saver.tmpdir, rules.room_bytes())

    @property
    def hazards(self) -> list[str]:
        """See OutsideSharing."""
        unseen = ["it reads a pipe or socket from outside"] if self._job.reads_stream else []
        return self._known.sharing.hazards or unseen

    @property
    def unstored(self) -> list[str]:
        """A clause for each temporary file or folder that the checkpoint lacks."""
        why = f"is not stored: temporary files must be readable, and together stay within {LIMIT_VARIABLE}"
        return [f"{path} {why}" for path in self._temporary.unstored]

    def require_safe_end(self) -> None:
        """A saver ends a job only if the next boot can restart it."""
        saver = self._known.saver
        if self._known.is_for_saver and self.hazards:
            raise MosixError("not-saved", "; ".join(self.hazards))
        if saver.tmpdir in self._temporary.unstored and saver.path != self._path:
            raise MosixError("not-saved", f"{saver.tmpdir} is too large to be stored, so save it to {saver.path}")

    def add_to(self, out: FrameWriter) -> None:
        """Write the temporary files, and then the record."""
        known, files = self._known, [file for state in self._job.states for file in state.files]
        outputs = {file.link for file in files if file.kind == "file" and file.flags & os.O_ACCMODE == os.O_WRONLY}
        logs = sorted(path for path in outputs if identity(path) in known.sharing.logs)
        entries = self._temporary.store(out)
        record = JobSurroundings(known.saver, known.sharing, logs, entries, self._temporary.unstored)
        out.add(frames.SURROUNDINGS, encode(record))
