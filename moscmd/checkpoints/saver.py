"""The saver: the user's process that protects a job of `mosrun --checkpoint`, or says why the job is not protected.

It saves the job periodically, and checks it in between.  On SIGPWR and after a hangup it saves and ends the job.  It
keeps the daemon's list of such jobs up to date, from which `omdiscd --save-jobs` knows whom to signal.  This
module has its processes, signals and requests, and `core/protection.py` its state.
"""

import contextlib
import itertools
import os
import select
import signal
import time
from dataclasses import asdict, dataclass, field, replace

from moscmd.checkpoints.core.protection import JobProtection
from moscmd.checkpoints.exit_status import wait_status
from moscmd.checkpoints.hangup_watch import HangupWatch, signal_pipe
from moscmd.checkpoints.look import look_at
from moscmd.checkpoints.program import run_program, save
from moscmd.checkpoints.tmpdir import remove_if_unused
from moscmd.command import say_json
from moscmd.placement_watch import warn
from omprotocol.checkpoint_claim import CheckpointClaim
from omprotocol.checkpoint_list import PROBLEM_MAX
from omprotocol.checkpoint_save import SaveFindings, SaveKind
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.known_programs import BATCH_JOB_VARIABLES
from omprotocol.printable_text import printable

_LOWEST_LIMIT_BYTES = 1 << 20
"""Stands for the job's limit on copies until a check has reported that."""
_COMMAND_MAX, _END_ATTEMPTS = 256, 3
_KILLED_CHILD = 128
"""A shell exits with this plus the number of the signal that has killed its command."""


@dataclass
class ProtectedJob:
    """`path` is absolute.  `tmpdir`: the TMPDIR that mosrun has made, if any.  `advice`: how to protect its peers."""

    pid: int
    command: str
    path: str
    every_s: int
    tmpdir: str
    advice: str
    as_json: bool


def start_saver(job: ProtectedJob, pidfd: int, claim: CheckpointClaim) -> None:
    """Return when the job is listed, and ignore SIGHUP from then on.  The saver takes over `claim`.

    The saver is not a child of the job, keeps only standard error open, and exits with the job.
    """
    saver, leads_session = _Saver(job, pidfd), os.getsid(0) == os.getpid()
    saver.examine_start()
    claim.assign(job.pid)
    is_after_nohup = signal.signal(signal.SIGHUP, signal.SIG_IGN) == signal.SIG_IGN
    wait_for_list, listed = os.pipe()
    if middle := os.fork():
        os.close(listed)
        os.close(claim.fd)
        os.read(wait_for_list, 1)
        os.close(wait_for_list)
        with contextlib.suppress(ChildProcessError):  # SIGCHLD is ignored: the kernel has reaped it
            os.waitpid(middle, 0)
        return
    try:
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
        _keep_only(kept := sorted({2, pidfd, claim.fd, listed}))
        if not os.fork():
            watch = None if is_after_nohup else HangupWatch(job.pid, kept, leads_session=leads_session)
            os.setsid()
            saver.run(watch, listed)
            claim.release()
    finally:
        os._exit(0)


def forget(path: str) -> None:
    """Take a job off the daemon's list, unless another saver has it.  If that fails, it is listed as interrupted."""
    with contextlib.suppress(MosixError):
        request("checkpoint.forget", {"path": os.path.realpath(path)})


@dataclass
class _ListEntry:
    """The arguments of the verb `checkpoint.note`."""

    pid: int
    command: str
    path: str
    every_s: int
    tmpdir: str
    is_batch_job: bool
    saved_s: float = 0.0
    problem: str = ""
    refusals: int = 0
    is_hung_up: bool = False
    logs: list[list[int]] = field(default_factory=list)


class _Saver:
    def __init__(self, job: ProtectedJob, pidfd: int) -> None:
        self._job, self._pidfd, self._copy_limit_bytes = job, pidfd, _LOWEST_LIMIT_BYTES
        self._protection = JobProtection(job.every_s, job.advice, time.monotonic())
        command = printable(job.command)[:_COMMAND_MAX]
        is_batch_job = any(name in os.environ for name in BATCH_JOB_VARIABLES)
        self._entry = _ListEntry(job.pid, command, job.path, job.every_s, job.tmpdir, is_batch_job)
        with contextlib.suppress(OSError):
            self._entry.saved_s = os.stat(job.path).st_mtime
        self._listed: _ListEntry | None = None

    def examine_start(self) -> None:
        """Find what is plain at the start, such as a pipe to another process.  Call it in `mosrun`, before the fork."""
        is_new = self._job.pid == os.getpid()  # a restart has given its own remarks
        if is_new and self._job.path.startswith(("/tmp/", "/dev/shm/")):
            self._warn(f"a reboot may remove {self._job.path}; choose a file in another folder.")
        try:
            sharing = request("checkpoint.surroundings", {"pid": self._job.pid})["sharing"]
        except MosixError as error:
            self._protection.looked(None, error.message)
            return
        self._entry.logs = sharing["logs"]
        remarks = [f"{clause}, which is not saved with it" for clause in sharing["remarks"]]
        remarks += [f"{clause}, so after a reboot it goes to {self._job.path}.out" for clause in sharing["streams"]]
        self._protection.started(sharing["hazards"], remarks if is_new and not self._entry.is_batch_job else [])

    def run(self, watch: HangupWatch | None, listed: int) -> None:
        """Closes `listed` after the first report.  Returns when the job has ended."""
        signals = signal_pipe({signal.SIGPWR, signal.SIGHUP})
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        self._report()
        os.close(listed)
        was_signalled = False
        while True:
            ready = _readable([self._pidfd, signals], self._protection.pause_s(time.monotonic()))
            caught = os.read(signals, 4096) if signals in ready else b""
            was_signalled |= bool(caught)
            if self._pidfd in ready:
                return self._clean_up(was_signalled=was_signalled)
            if watch is not None and signal.SIGHUP in caught:
                if self._end_after_hangup(watch):
                    return None
                watch = None
            if signal.SIGPWR in caught and self._end_for_shutdown():
                return None
            if self._protection.is_save_due(time.monotonic()):
                self._save(SaveKind.RUN)
            elif not caught:
                self._look()
            self._report()

    def _look(self) -> None:
        job = self._job
        self._protection.looked(*look_at(job.pid, os.path.dirname(job.path), job.tmpdir, self._copy_limit_bytes))
        if kind := self._protection.attempt_due(time.monotonic()):
            self._save(kind)

    def _save(self, kind: SaveKind) -> None:
        """`kind` is RUN or CHECK."""
        try:
            result = save(self._job.pid, self._job.path, kind)
        except MosixError as error:
            if kind is SaveKind.RUN or error.code != "not-now":  # for such a check, the next look asks again
                self._protection.save_failed(kind, error.message, time.monotonic())
            return
        found = SaveFindings.from_result(result)
        self._copy_limit_bytes = found.copy_limit_bytes
        if kind is SaveKind.RUN:
            self._entry.saved_s = time.time()
            if self._job.as_json:
                say_json("checkpoint", result)
                found.notices.clear()  # they are a part of that object
        self._protection.save_passed(kind, found, time.monotonic())

    def _end_after_hangup(self, watch: HangupWatch) -> bool:
        """A job that has got the signal itself may be half ended, and keeps its last checkpoint."""
        self._entry.is_hung_up = True
        self._report()
        if not self._protection.gets_hangup:
            if (error := self._end_job()) is None:
                return True
            self._protection.end_failed(error.message)
        self._entry.is_hung_up = False
        watch.let_job_run()
        return False

    def _end_for_shutdown(self) -> bool:
        if (error := self._end_job()) is None:
            return True
        if not self._has_ended():
            self._save(SaveKind.RUN)
            self._protection.end_failed(error.message)
            self._entry.refusals += 1
        return False

    def _end_job(self, attempts: int = _END_ATTEMPTS) -> MosixError | None:
        """Returns the last error.  After a success it says nothing: standard error may be one of the job's files."""
        try:
            save(self._job.pid, self._job.path, SaveKind.EXIT)
        except MosixError as error:
            is_final = error.code in ("not-saved", "permission")  # any other may be due to the load
            return error if is_final or attempts == 1 or self._has_ended() else self._end_job(attempts - 1)
        return None

    def _clean_up(self, *, was_signalled: bool) -> None:
        """A job that was killed keeps its checkpoint and TMPDIR.  `was_signalled`: for a shutdown or a hangup."""
        job, status = self._job, wait_status(self._job.pid, self._pidfd)
        if status is None:
            is_killed = was_signalled
        else:
            is_killed = os.WIFSIGNALED(status) or os.WEXITSTATUS(status) > _KILLED_CHILD
            is_killed |= was_signalled and status != 0
        if not (is_killed and was_signalled):
            forget(job.path)
        try:
            is_over = not os.path.exists(job.path) or (not is_killed and run_program(["finish", job.path])["is_done"])
            if is_over and job.tmpdir:
                remove_if_unused(job.tmpdir)
        except (MosixError, OSError) as error:
            self._warn(f"the job has ended, but {job.tmpdir or job.path} was not cleaned up: {error}")

    def _report(self) -> None:
        """Tell the daemon and the user what has changed."""
        if self._has_ended():
            return
        self._entry.problem = printable(self._protection.problem)[:PROBLEM_MAX]
        if self._entry != self._listed:
            try:
                request("checkpoint.note", asdict(self._entry))
            except MosixError as error:
                if self._listed is None:
                    self._protection.listing_failed(error.message)
            else:
                self._listed = replace(self._entry)
                self._protection.listed()
        for warning in self._protection.take_warnings():
            self._warn(warning)

    def _warn(self, notice: str) -> None:
        if self._job.as_json:
            say_json("warning", {"message": notice})
        else:
            warn(notice)

    def _has_ended(self) -> bool:
        return bool(_readable([self._pidfd], 0))


def _keep_only(fds: list[int]) -> None:
    """`fds` are sorted.  Also gives up the working directory."""
    os.chdir("/")
    for low, high in itertools.pairwise([-1, *fds, os.sysconf("SC_OPEN_MAX")]):
        if low + 1 < high:
            os.closerange(low + 1, high)
    for _ in {0, 1} - set(fds):
        os.open(os.devnull, os.O_RDWR)


def _readable(fds: list[int], timeout_s: float) -> list[int]:
    events = select.poll()
    for fd in fds:
        events.register(fd, select.POLLIN)
    return [fd for fd, _ in events.poll(timeout_s * 1000)]
