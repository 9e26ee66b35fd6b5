"""The saver: the user's process that protects a job of `mosrun --checkpoint`, or says why the job is not protected.

It saves the job periodically, and checks it in between.  On SIGPWR and after a hangup it saves and ends the job.  It
keeps the daemon's list of such jobs up to date, from which `omdiscd --save-jobs` knows whom to signal.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import select
import signal
import time
from dataclasses import dataclass
from typing import Any

from moscmd.checkpoints.changes import JobChanges
from moscmd.checkpoints.exit_status import wait_status
from moscmd.checkpoints.hangup_watch import HangupWatch, signal_pipe
from moscmd.checkpoints.program import run_program, save
from moscmd.checkpoints.tmpdir import remove_if_unused
from moscmd.command import say_json
from moscmd.placement_watch import warn
from omprotocol.checkpoint_claim import CheckpointClaim
from omprotocol.checkpoint_list import PROBLEM_MAX
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.known_programs import BATCH_JOB_VARIABLES
from omprotocol.printable_text import printable

_LOOK_S, _FIRST_RETRY_S = 10.0, 30.0
_COMMAND_MAX, _END_ATTEMPTS = 256, 3
_KILLED_CHILD = 128
"""A shell exits with this plus the number of the signal that has killed its command."""
_GETS_HANGUP = "it does not ignore SIGHUP, so closing this terminal would end it unsaved. Start it with setsid."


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
    saver.name_known_risks()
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


class _Saver:
    def __init__(self, job: ProtectedJob, pidfd: int) -> None:
        self._job, self._pidfd, self._changes = job, pidfd, JobChanges(job.pid, job.path, job.tmpdir)
        self._note: dict[str, Any] = {name: getattr(job, name) for name in ("pid", "path", "every_s", "tmpdir")}
        self._note |= {"command": printable(job.command)[:_COMMAND_MAX], "refusals": 0, "is_hung_up": False}
        self._note["is_batch_job"] = any(name in os.environ for name in BATCH_JOB_VARIABLES)
        with contextlib.suppress(OSError):
            self._note["saved_s"] = os.stat(job.path).st_mtime
        self._listed: dict[str, Any] = {}
        self._problems = {"save": "", "look": "", "list": ""}
        self._told_problem, self._told = "", set[str]()
        self._gets_hangup = self._stays_listed = self._has_failed_save = False
        self._retry_at_s, self._retry_pause_s = math.inf, _FIRST_RETRY_S

    def name_known_risks(self) -> None:
        """Say what is plain at the start, such as a pipe to another process.  Call it in `mosrun`, before the fork."""
        is_new = self._job.pid == os.getpid()  # a restart has given its own remarks
        if is_new and self._job.path.startswith(("/tmp/", "/dev/shm/")):
            self._warn(f"a reboot may remove {self._job.path}; choose a file in another folder.")
        try:
            sharing = request("checkpoint.surroundings", {"pid": self._job.pid})["sharing"]
        except MosixError as error:
            self._problems["look"] = error.message
            return
        self._note["logs"] = sharing["logs"]
        self._problems["save"] = self._describe([], sharing["hazards"])
        if is_new and not sharing["hazards"] and not self._note["is_batch_job"]:
            clauses = [f"{clause}, which is not saved with it" for clause in sharing["remarks"]]
            clauses += [f"{clause}, so after a reboot it goes to {self._job.path}.out" for clause in sharing["streams"]]
            self._warn_once(self._describe([], clauses))

    def run(self, watch: HangupWatch | None, listed: int) -> None:
        """Closes `listed` after the first report.  Returns when the job has ended."""
        signals = signal_pipe({signal.SIGPWR, signal.SIGHUP})
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        self._report()
        os.close(listed)
        save_at_s = time.monotonic() + self._job.every_s
        while True:
            ready = _readable([self._pidfd, signals], max(0.0, min(_LOOK_S, save_at_s - time.monotonic())))
            caught = os.read(signals, 4096) if signals in ready else b""
            self._stays_listed |= bool(caught)
            if self._pidfd in ready:
                return self._clean_up()
            if watch is not None and signal.SIGHUP in caught:
                if self._end_after_hangup(watch):
                    return None
                watch = None
            if signal.SIGPWR in caught and self._end_for_shutdown():
                return None
            if time.monotonic() >= save_at_s:
                self._save("run")
                save_at_s = time.monotonic() + self._job.every_s
            elif not caught:
                self._look()
            self._report()

    def _look(self) -> None:
        self._problems["look"] = self._changes.look()
        if not self._problems["look"] and (self._changes.needs_check() or time.monotonic() >= self._retry_at_s):
            self._save("run" if self._has_failed_save else "check")

    def _save(self, then: str) -> None:
        """`then` is "run" for a periodic save, or "check".  After a failure the next attempt comes early."""
        try:
            result = save(self._job.pid, self._job.path, then)
        except MosixError as error:
            if error.code == "not-now":  # the next look asks again
                return
            self._has_failed_save = then == "run"
            self._problems["save"] = "no new checkpoint. " * self._has_failed_save + error.message
            self._retry_at_s, self._retry_pause_s = time.monotonic() + self._retry_pause_s, 2 * self._retry_pause_s
        else:
            self._take_result(result, is_saved=then == "run")
        self._changes.note_check(has_passed=not self._problems["save"])

    def _take_result(self, result: dict[str, Any], *, is_saved: bool) -> None:
        self._retry_at_s, self._retry_pause_s, self._has_failed_save = math.inf, _FIRST_RETRY_S, False
        self._problems |= {"save": self._describe(result["unprotected"], result["shared"]), "look": ""}
        self._changes.copy_limit_bytes, self._gets_hangup = result["copy_limit_bytes"], result["gets_hangup"]
        if is_saved:
            self._note["saved_s"] = time.time()
        if is_saved and self._job.as_json:
            say_json("checkpoint", result)
        elif not self._problems["save"]:  # otherwise they repeat the problem
            for notice in result["notices"]:
                self._warn_once(notice)
        if self._gets_hangup:
            self._warn_once(_GETS_HANGUP)

    def _end_after_hangup(self, watch: HangupWatch) -> bool:
        """A job that has got the signal itself may be half ended, and keeps its last checkpoint."""
        self._note["is_hung_up"] = True
        self._report()
        if not self._gets_hangup and self._end_job():
            return True
        self._note["is_hung_up"] = False
        watch.let_job_run()
        return False

    def _end_for_shutdown(self) -> bool:
        if self._end_job():
            return True
        if not self._has_ended():
            problem = self._problems["save"]
            self._save("run")
            self._problems["save"] = problem
            self._note["refusals"] += 1
        return False

    def _end_job(self) -> bool:
        """After a success it says nothing: its standard error may be one of the job's files."""
        for _ in range(_END_ATTEMPTS):
            try:
                save(self._job.pid, self._job.path, "exit")
            except MosixError as error:
                self._problems["save"] = f"it will not go on after a reboot. {error.message}"
                if error.code in ("not-saved", "permission") or self._has_ended():  # any other may be due to the load
                    break
            else:
                return True
        return False

    def _clean_up(self) -> None:
        """The checkpoint of a job that was killed may be needed, and its TMPDIR with it."""
        job, status = self._job, wait_status(self._job.pid, self._pidfd)
        if status is None:
            is_killed = self._stays_listed
        else:
            is_killed = os.WIFSIGNALED(status) or os.WEXITSTATUS(status) > _KILLED_CHILD
            is_killed |= self._stays_listed and status != 0
        if not (is_killed and self._stays_listed):
            forget(job.path)
        try:
            is_over = not os.path.exists(job.path) or (not is_killed and run_program(["finish", job.path])["is_done"])
            if is_over and job.tmpdir:
                remove_if_unused(job.tmpdir)
        except (MosixError, OSError) as error:
            self._warn(f"the job has ended, but {job.tmpdir or job.path} was not cleaned up: {error}")

    def _describe(self, unprotected: list[str], shared: list[str]) -> str:
        clauses = "; ".join([*unprotected, *shared])
        return f"{clauses}.{f' {self._job.advice}' if shared else ''}" if clauses else ""

    def _report(self) -> None:
        """Tell the daemon and the user what has changed."""
        if self._has_ended():
            return
        problem = self._problems["save"] or self._problems["look"]
        if (note := self._note | {"problem": printable(problem)[:PROBLEM_MAX]}) != self._listed:
            try:
                request("checkpoint.note", note)
                self._listed, self._problems["list"] = note, ""
            except MosixError as error:
                if not self._listed:
                    self._problems["list"] = f"it will not be saved at a shutdown. {error.message}"
        if (problem := problem or self._problems["list"]) != self._told_problem:
            self._warn(f"the job is not protected: {problem}" if problem else "the job is protected again.")
            self._told_problem = problem

    def _warn_once(self, notice: str) -> None:
        if notice and notice not in self._told and not self._has_ended():
            self._told.add(notice)
            self._warn(notice)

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
