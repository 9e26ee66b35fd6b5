"""The node's list of the jobs of `mosrun --checkpoint`: one file for each, which outlasts a power cut.

Every function blocks.  Those that write raise OSError.
"""

import hashlib
import logging
import os
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from migrated.core.errors import ProcessGone
from migrated.probe.status import boot_id, read_facts
from omprotocol.atomic_file import replace_file, sync_path
from omprotocol.checkpoint_list import PROBLEM_MAX
from omprotocol.errors import MosixError
from omprotocol.json_names import decode_json, encode_json

log = logging.getLogger(__name__)
JOBS_PER_USER: Final = 256
_DIRECTORY: Final = "checkpoints"
JobStanding = Literal["running", "saved", "interrupted"]


class SaverNote(msgspec.Struct, kw_only=True, frozen=True):
    """What a saver says of its job."""

    path: Annotated[str, msgspec.Meta(pattern=r"\A/[^\0]*\Z", max_length=4096)]
    pid: int
    command: Annotated[str, msgspec.Meta(max_length=256)]
    every_s: Annotated[int, msgspec.Meta(gt=0)]
    saved_s: float = 0.0
    problem: Annotated[str, msgspec.Meta(max_length=PROBLEM_MAX)] = ""
    refusals: int = 0
    is_batch_job: bool = False
    tmpdir: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    is_hung_up: bool = False
    logs: Annotated[list[tuple[int, int]], msgspec.Meta(max_length=1024)] = []


class ListedJob(SaverNote, kw_only=True, frozen=True):
    """A stored format: it may only gain fields with defaults.

    `is_due`: a boot is to restart it.  `restarter_pid`: the `omdiscd --restart-jobs` that has last taken that on.
    """

    uid: int
    boot_id: str
    saver_pid: int
    saver_ticks: int
    is_due: bool = False
    restarter_pid: int = 0

    def has_saver(self) -> bool:
        """Whether its saver runs."""
        try:
            facts = read_facts(self.saver_pid)
        except ProcessGone:
            return False
        is_same = (boot_id(), facts.start_ticks, set(facts.uids)) == (self.boot_id, self.saver_ticks, {self.uid})
        return is_same and facts.state not in "ZX"

    def log_fields(self) -> dict[str, object]:
        """What names it in the log."""
        return {"pid": self.pid, "uid": self.uid, "path": self.path}

    def standing(self) -> JobStanding:
        """For its user."""
        return "saved" if self.is_due else "running" if self.has_saver() else "interrupted"


class JobList:
    """The files below a state directory.  Only root can read them."""

    def __init__(self, state_dir: Path) -> None:
        self._directory = state_dir / _DIRECTORY

    def read(self, uid: int | None = None) -> list[ListedJob]:
        """The jobs of one user, or of all."""
        jobs = map(self._read, self._directory.glob("*.json" if uid is None else f"{uid}-*.json"))
        return sorted(filter(None, jobs), key=lambda job: (job.uid, job.path))

    def find(self, uid: int, path: str) -> ListedJob | None:
        """The job that is saved to `path`."""
        return self._read(self._file(uid, path))

    def store(self, job: ListedJob) -> None:
        """Add or replace a job.  Raises MosixError if its user's list is full, and has no interrupted job to drop."""
        file = self._file(job.uid, job.path)
        if not file.exists() and len(others := self.read(job.uid)) >= JOBS_PER_USER:
            if not (interrupted := [one for one in others if one.standing() == "interrupted"]):
                raise MosixError("too-many", f"Its user has {JOBS_PER_USER} such jobs on this node already.", 255)
            self.remove(min(interrupted, key=lambda one: one.saved_s))
        self._directory.mkdir(0o700, exist_ok=True)
        replace_file(file, encode_json(job), 0o600)

    def remove(self, job: ListedJob) -> None:
        """Its checkpoint stays."""
        self._file(job.uid, job.path).unlink(missing_ok=True)
        sync_path(self._directory)

    def _file(self, uid: int, path: str) -> Path:
        return self._directory / f"{uid}-{hashlib.sha256(os.fsencode(path)).hexdigest()[:32]}.json"

    def _read(self, file: Path) -> ListedJob | None:
        try:
            return decode_json(file.read_bytes(), ListedJob)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            log.warning("checkpoint.record_unreadable", extra={"path": str(file), "why": str(error)})
            return None
