"""The restarter: the user's process that restarts a job, and then stays as its parent.

It talks to `mosrun --restart` over a SEQPACKET socket, in JSON.  It gets the options, with descriptors for the standard
streams and the checkpoint.  It sends `progress`, `notice`, `saver`, `redirected`, and then either `error`, or
`started` with the job's name and a pidfd, and at last its wait `status`.
"""

import contextlib
import fcntl
import json
import os
import resource
import select
import signal
import socket
import time
from collections.abc import Container, Iterator
from functools import partial
from io import BufferedIOBase
from typing import Any, Final

from msgspec.structs import asdict

from migrated.checkpoint.file.reader import CheckpointFile, read_checkpoint, set_fate
from migrated.checkpoint.file.records import JobFate, SavedJob
from migrated.checkpoint.restarting.aside_folder import AsideFolder
from migrated.checkpoint.restarting.assessment import RestartAssessment, assess, few, owner_reason
from migrated.checkpoint.restarting.id_server import borrowed_id, is_any_taken
from migrated.checkpoint.restarting.restarter_title import show_first_start
from migrated.checkpoint.restarting.restore import restore_job
from migrated.checkpoint.restarting.set_back import OutputFiles
from migrated.checkpoint.restarting.stand_in_files import StandInFiles
from migrated.inplace.restore_threads import ID_CHOOSER
from migrated.probe.other_holders import identity
from omprotocol import linux_calls
from omprotocol.errors import MosixError
from omprotocol.temporary_tree import LASTING_PLACE

_OPTIONS_BYTES, _NAME_MAX, _PROGRESS_S = 4096, 256, 0.2
_NAMESPACE_NOTICE: Final = (
    "One of its process ids is taken here, so it has a PID namespace of its own, and cannot move."
)
_MISSING_ADVICE: Final = (
    "Add --put-back if the job needs the missing files, or --leave-missing if another program has finished with them"
)


class _Command:
    """The connection to the command."""

    def __init__(self, client_socket: socket.socket) -> None:
        self._client_socket, self._shown_s = client_socket, 0.0

    def tell(self, fds: list[int] | None = None, **message: Any) -> None:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # the job does not depend on it
            socket.send_fds(self._client_socket, [json.dumps(message).encode()], fds or [])

    def show_pages(self, written_bytes: int) -> None:
        if time.monotonic() > self._shown_s + _PROGRESS_S:
            self.tell(progress={"phase": "restore", "bytes": written_bytes})
            self._shown_s = time.monotonic()

    def require_waiting(self) -> None:
        events = select.poll()
        events.register(self._client_socket, 0)
        if events.poll(0):
            raise MosixError("interrupted", "the command has ended")


def keep(client_socket: socket.socket, ids: socket.socket, *, has_pid_namespace: bool) -> None:
    """Returns when the job has ended or was refused.  As PID 1 of a namespace it also waits for the job's orphans."""
    command = _Command(client_socket)
    options, (*streams, file), _, _ = socket.recv_fds(client_socket, _OPTIONS_BYTES, 4)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    ID_CHOOSER.set(partial(borrowed_id, ids))
    with open(file, "rb") as source:  # the command has locked it, and the lock lasts as long as the job
        try:
            with ids:
                job = _restart(source, streams, command, **json.loads(options))
        except Exception as error:  # an edited file can hold any value
            why = str(error).rstrip(".") if isinstance(error, MosixError | OSError) else repr(error)
            command.tell(error={"code": getattr(error, "code", "not-restarted"), "message": why})
            return
        finally:
            for fd in streams:
                os.close(fd)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a shutdown sends it to the job too, whose end is to be told
        if has_pid_namespace:
            command.tell(notice=_NAMESPACE_NOTICE)
        command.tell([linux_calls.pidfd_open(job.pid)], started=job.command[:_NAME_MAX])
        while (ended := os.wait())[0] != job.pid:
            pass
    command.tell(status=ended[1])
    with contextlib.suppress(ChildProcessError):
        while has_pid_namespace:
            os.wait()


def _restart(
    source: BufferedIOBase,
    streams: list[int],
    command: _Command,
    *,
    is_forced: bool,
    has_new_input: bool,
    if_missing: str,
    state_home: str,
) -> SavedJob:
    command.tell(progress={"phase": "check"})
    checkpoint = read_checkpoint(source, checks_pages=False)
    redirected = _redirected(checkpoint, streams)
    assessment = _permitted(
        checkpoint, redirected.values(), is_forced=is_forced, has_new_input=has_new_input, if_missing=if_missing
    )
    if os.getpid() != 1 and is_any_taken(checkpoint.job.ids):  # the checks take long, and a boot starts many processes
        raise MosixError("id-taken", "one of its process ids has just been taken; try again")
    show_first_start(checkpoint.surroundings.began_s or checkpoint.job.started_s)
    own_place = os.path.join(state_home, "openmosix")
    outputs = OutputFiles(checkpoint, assessment, AsideFolder(checkpoint.job, [own_place, LASTING_PLACE]))
    temporary_aside = AsideFolder(checkpoint.job, [LASTING_PLACE, own_place])  # on the file system of its TMPDIR
    with contextlib.closing(StandInFiles(checkpoint)) as stand_ins, contextlib.ExitStack() as undo:

        def commit() -> None:
            stand_ins.close()
            outputs.set_aside()
            command.require_waiting()
            assessment.temporary.finish()
            if checkpoint.fate in (JobFate.ENDED, JobFate.FINISHED):
                set_fate(source.fileno(), JobFate.RESTARTED)
            undo.pop_all()
            outputs.set_back()

        try:
            assessment.temporary.carry_out(temporary_aside, undo)
            stand_ins.provide(assessment.outdated)
            outputs.create_missing()
            restore_job(checkpoint, streams, outputs.new_paths, command.show_pages, commit)
        finally:
            outputs.undo()
            for notice in outputs.notices:
                command.tell(notice=notice)
    for notice in _notices(checkpoint.job, assessment, temporary_aside.path):
        command.tell(notice=notice)
    command.tell(saver=asdict(checkpoint.surroundings.saver))
    command.tell(redirected=list(redirected))
    return checkpoint.job


def _redirected(checkpoint: CheckpointFile, streams: list[int]) -> dict[int, str]:
    """The job's outputs that are the command's too, as after a repeated `>log`, by descriptor.

    These descriptors append from now on, since their offset of 0 lies in what the job has written.
    """
    outputs = {identity(file.path): file.path for file in checkpoint.files if file.is_output}
    found = {}
    for number in (1, 2):
        status = os.fstat(fd := streams[number])
        if path := outputs.get((status.st_dev, status.st_ino)):
            fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) | os.O_APPEND)
            found[number] = path
    return found


def _notices(job: SavedJob, assessment: RestartAssessment, aside: str) -> Iterator[str]:
    temporary = assessment.temporary
    if temporary.wanted:
        tops = [path for path in temporary.wanted if os.path.dirname(path) not in temporary.wanted]
        yield f"These temporary files have been put back: {few(tops)}."
    if left := [path for path in temporary.unexplained if path not in temporary.wanted]:
        yield f"It goes on without these temporary files: {few(left)}."
    if aside:
        yield f"Temporary files that did not fit the checkpoint have been moved to {aside}."
    yield from (f"{clause[:1].upper()}{clause[1:]}." for clause in assessment.differences + assessment.remarks)
    if assessment.outdated:
        yield f"It goes on with its stored copies of {few([one.path for one in assessment.outdated])}."
    if job.states[0].stop_signal:
        yield "It is stopped, as it was when it was saved; SIGCONT continues it."


def _permitted(
    checkpoint: CheckpointFile, redirected: Container[str], *, is_forced: bool, has_new_input: bool, if_missing: str
) -> RestartAssessment:
    if why := owner_reason(checkpoint.source.fileno(), checkpoint.job):
        raise MosixError("permission", why)
    assessment = assess(checkpoint, redirected, leaves_missing=if_missing == "leave")
    if is_forced and assessment.questions and not (if_missing or assessment.doubts or assessment.temporary.is_rebooted):
        # --force can mean nothing else here.
        if_missing, assessment = "leave", assess(checkpoint, redirected, leaves_missing=True)
    if assessment.obstacles:
        raise MosixError("not-restarted", few(assessment.obstacles))
    clauses, advice = [], []
    if assessment.doubts and not is_forced:
        clauses += assessment.doubts
        advice.append("--force restarts it anyway, and keeps what it sets back")
    if assessment.questions and not if_missing:
        clauses += assessment.questions
        advice.append(_MISSING_ADVICE)
    if clauses:
        raise MosixError("inexact", f"it might not be exact: {'; '.join(clauses)}. {'. '.join(advice)}")
    if checkpoint.job.reads_stream and not has_new_input:
        remedy = "with --new-input it reads on from this command's standard input"
        raise MosixError("input-lost", f"the job was reading a pipe or socket from outside; {remedy}")
    return assessment
