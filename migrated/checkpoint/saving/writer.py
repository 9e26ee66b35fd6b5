"""Writes a checkpoint file, with the user's rights: the frames of the home shim, and then the job's named files.

The file gets its name only when it is complete and durable.  Until the shim has heard STORED, any failure or the death
of this process lets the job run on.
"""

import contextlib
import fcntl
import itertools
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any, Final

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.contents import copy_range
from migrated.checkpoint.file.frames import PLACE, FrameWriter, read_frames
from migrated.checkpoint.file.reader import read_beginning, set_fate
from migrated.checkpoint.file.records import JobFate, SavedFile, SavedJob
from migrated.checkpoint.saving.copy_rules import CopyRules
from migrated.checkpoint.saving.early_sync import EarlySync
from migrated.checkpoint.saving.findings import findings
from migrated.checkpoint.saving.handshake import DONE, STORED
from migrated.checkpoint.saving.named_files import NamedFiles, unprotected_files
from migrated.checkpoint.saving.scratch import ScratchPages
from migrated.checkpoint.saving.surroundings import FoundSurroundings
from migrated.core.msgpack_paths import encode
from migrated.inplace.sparse_file import data_in
from migrated.ptrace.tracee import raw_syscall
from migrated.wire.requests import AfterSave
from omprotocol.atomic_file import sync_path
from omprotocol.checkpoint_claim import is_checkpoint, require_unclaimed
from omprotocol.checkpoint_save import SaveFindings
from omprotocol.control import request
from omprotocol.errors import MosixError

_ANSWER_S: Final = 7 * 86400.0
"""The daemon is silent during the copy.  The shim has its own deadlines."""
_PROGRESS_S: Final = 0.2
_REFLINKED_FRAME_BYTES: Final = 16 << 20
_UNSAVED: Final = "was not saved, and runs on"
_SYS_SYNCFS: Final = 306
_Progress = Callable[[dict[str, Any]], None]


def save(pid: int, path: str, then: AfterSave, progress: _Progress) -> dict[str, Any]:
    """Replace `path` by a checkpoint of the tree of `pid`, and return the facts for `migrate`.  Raises MosixError."""
    path, began = os.path.realpath(path), time.monotonic()
    unsaved = f"Process {pid} {_UNSAVED}"
    ours, theirs = socket.socketpair()
    with ours, ours.makefile("rb") as stream, contextlib.ExitStack() as held:
        with _as_failure(unsaved):
            require_unclaimed(path, pid)
            draft = held.enter_context(contextlib.closing(_Draft(path, progress)))
        answer = _ask(pid, theirs, then, progress)
        with _as_failure(unsaved, answer):
            scratch = held.enter_context(contextlib.closing(ScratchPages(os.path.dirname(path))))
            if then == "run":
                scratch.receive(stream, draft.show_bytes)
            job = draft.add_job(read_frames(stream, "trust"))
            rules = CopyRules(pid, os.path.dirname(path))
            around = FoundSurroundings(pid, job, path, rules)
            if then == "exit":
                around.require_safe_end()
            around.add_to(draft.frames)
            named = held.enter_context(contextlib.closing(NamedFiles(rules, draft.frames, draft.add_reflinked)))
            named.add_while_frozen(job)
            if then == "run":
                ours.sendall(STORED)
            stopped_ns = time.time_ns() - job.time_ns
            files = named.add_rest()
            scratch.add_to(draft.frames)
            progress({"phase": "sync"})
            if then == "exit":  # a restart before the fate is set would leave the file marked as exact
                fcntl.flock(draft.file, fcntl.LOCK_EX)
            else:
                _sync_file_systems(job, files, os.path.dirname(path), around.tmpdir)
            draft.publish(files)
        if then != "run":
            with _as_failure(f"Process {pid} is saved in {path}, but may have run on"):
                ours.sendall(STORED)
                if stream.read(1) != DONE:
                    why = str(answer.exception() or "its shim has not answered")
                    raise MosixError("shim-lost", why.removeprefix(f"{unsaved}: ").rstrip("."))
                stopped_ns = time.time_ns() - job.time_ns
        if then == "exit":
            with _as_failure(f"Process {pid} is saved in {path} and has ended, but its restart will need --force"):
                _sync_file_systems(job, files, os.path.dirname(path), around.tmpdir)
                set_fate(draft.file.fileno(), JobFate.ENDED)
        size = draft.file.tell()
    found = findings(job, around, rules, named.unprotected, [*_notices_of(answer), *named.notices])
    found.notices.extend(f"{clause}." for clause in found.unprotected)
    if job.reads_stream:
        found.notices.append(f"Process {pid} reads a pipe or socket from outside, so a restart will need --new-input.")
    else:
        found.notices.extend(f"A restart of process {pid} will need --force: {clause}." for clause in found.shared)
    times = {"frozen_ms": stopped_ns / 1e6, "total_ms": (time.monotonic() - began) * 1e3}
    return {"pid": pid, "path": path, "bytes": size, **times, **found._asdict()}


def check(pid: int, path: str) -> SaveFindings:
    """Go through a save to `path`, but copy no memory and leave no file.  Raises the MosixError that `save` would."""
    ours, theirs = socket.socketpair()
    try:
        with ours, ours.makefile("rb") as stream:
            answer = _ask(pid, theirs, "check", lambda _: None)
            with _as_failure(f"Process {pid} {_UNSAVED}", answer):
                _, job = read_beginning(iter(list(read_frames(stream))))
                _require_replaceable(path)
                around = FoundSurroundings(pid, job, path, rules := CopyRules(pid, os.path.dirname(path)))
                ours.sendall(STORED)
                large_files = list(unprotected_files(job, rules))
    except MosixError as error:
        raise MosixError(error.code, error.message.replace(_UNSAVED, "cannot be saved"), 255) from None
    return findings(job, around, rules, large_files, _notices_of(answer))


def _notices_of(answer: Future[dict[str, Any]]) -> list[str]:
    return [str(error)] if (error := answer.exception()) else list(answer.result()["notices"])


@contextlib.contextmanager
def _as_failure(outcome: str, answer: Future[dict[str, Any]] | None = None) -> Iterator[None]:
    """`answer` has the reason if the stream breaks off."""
    try:
        yield
    except MosixError as error:
        if error.code in ("incomplete", "no-checkpoint") and answer is not None:
            answer.result()
        why = "its shim has broken off" if error.code == "incomplete" else error.message
        raise MosixError("not-saved", f"{outcome}: {why}.", 255) from None
    except OSError as error:
        where = f" ({error.filename})" if isinstance(error.filename, str) else ""
        raise MosixError("not-saved", f"{outcome}: {error.strerror}{where}.", 255) from None


def _ask(pid: int, theirs: socket.socket, then: AfterSave, progress: _Progress) -> Future[dict[str, Any]]:
    """Send the request from a thread.  That closes `theirs` at its end, so that the stream ends after a refusal."""
    answer: Future[dict[str, Any]] = Future()

    def ask() -> None:
        with theirs:
            try:
                arguments = {"pid": pid, "fd": theirs.fileno(), "then": then}
                answer.set_result(request("checkpoint", arguments, progress, _ANSWER_S))
            except (MosixError, OSError) as error:
                answer.set_exception(error)

    threading.Thread(target=ask, daemon=True).start()
    return answer


class _Draft:
    """The new file.  It has no name, or a temporary one on a file system without O_TMPFILE, such as NFS."""

    def __init__(self, path: str, progress: _Progress) -> None:
        _require_replaceable(path)
        self._path, self._directory = path, os.path.dirname(path)
        self._temporary = os.path.join(self._directory, f".checkpoint-{os.urandom(6).hex()}")
        try:
            fd, self._is_named = os.open(self._directory, os.O_TMPFILE | os.O_WRONLY, 0o600), False
        except OSError:
            fd, self._is_named = os.open(self._temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600), True
        self.file = open(fd, "wb")  # noqa: SIM115
        self._out = EarlySync(self.file)
        self.frames = FrameWriter(self._out.write)
        self._progress, self._shown_s = progress, 0.0

    def add_job(self, rest: Iterator[frames.CheckpointFrame]) -> SavedJob:
        first = list(itertools.islice(rest, 2))
        _, job = read_beginning(iter(first))
        for frame in itertools.chain(first, rest):
            self.frames.pass_on(frame)
            self.show_bytes(frame.offset)
        return job

    def add_reflinked(self, copy: int, fd: int) -> None:
        """Add DATA frames whose contents begin at block boundaries, so that they share their blocks with `fd`."""
        status = os.fstat(fd)
        for offset, data in data_in(fd, 0, status.st_size, _REFLINKED_FRAME_BYTES):
            self.frames.begin_aligned_data(PLACE.pack(copy, offset), data, self.file.tell(), status.st_blksize)
            self.file.flush()
            copy_range(fd, offset, self.file.fileno(), self.file.tell(), len(data))
            self.show_bytes(self.file.seek(0, os.SEEK_END))

    def show_bytes(self, count: int) -> None:
        if time.monotonic() > self._shown_s + _PROGRESS_S:
            self._progress({"phase": "save", "bytes": count})
            self._shown_s = time.monotonic()

    def publish(self, files: list[SavedFile]) -> None:
        """The job's output reaches the disk before the name: after a power cut it must not be the older one."""
        self.frames.add(frames.FILES, encode(files))
        self.frames.add(frames.END)
        for one in files:
            with contextlib.suppress(FileNotFoundError):  # the job has run on
                if one.is_output:
                    sync_path(one.path)
        self._out.finish()
        if not self._is_named:
            own = os.open("/proc/self/fd", os.O_PATH)
            try:
                os.link(str(self.file.fileno()), self._temporary, src_dir_fd=own)
            finally:
                os.close(own)
            self._is_named = True
        _require_replaceable(self._path)
        os.rename(self._temporary, self._path)
        self._is_named = False
        sync_path(self._directory)

    def close(self) -> None:
        if self._is_named:
            os.unlink(self._temporary)
        self._out.close()
        with contextlib.suppress(OSError):  # what is still buffered belongs to a draft that has failed
            self.file.close()


def _require_replaceable(path: str) -> None:
    is_empty = os.path.isfile(path) and not os.path.getsize(path)
    if os.path.exists(path) and not is_empty and not is_checkpoint(path):
        raise MosixError("exists", f"{path} exists, and is not a checkpoint")


def _sync_file_systems(job: SavedJob, files: list[SavedFile], *folders: str) -> None:
    """For the files that the job has written and closed.  After a restart it would not write them again."""
    outputs = (one.path for one in files if one.is_output)
    synced = set()
    for path in {*filter(None, folders), *(state.cwd for state in job.states), *outputs}:
        # The job may have run on, and may work in a directory that its user cannot read.
        with contextlib.suppress(FileNotFoundError, PermissionError), contextlib.ExitStack() as opened:
            opened.callback(os.close, fd := os.open(path, os.O_RDONLY | os.O_NONBLOCK))
            if (device := os.fstat(fd).st_dev) not in synced:
                raw_syscall(_SYS_SYNCFS, fd)
                synced.add(device)
