"""The saver: the user's process that saves a job of `mosrun --checkpoint` periodically, and ends it on SIGPWR.

It keeps the daemon's list of such jobs up to date, from which `omdiscd --save-jobs` knows whom to signal.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import time
from typing import Any

from moscmd.checkpoint_program import save
from moscmd.command import say_json
from moscmd.placement_watch import warn
from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, MosixError
from omprotocol.known_programs import BATCH_JOB_VARIABLES
from omprotocol.printable_text import printable

_RETRY_S = 5.0
_COMMAND_MAX, _PROBLEM_MAX = 256, 1024


def start_saver(pid: int, command: str, path: str, every_s: int, *, as_json: bool) -> None:
    """The saver is not a child of the job, keeps only standard error open, and exits with the job."""
    try:
        job = os.pidfd_open(pid)
    except ProcessLookupError:
        return
    note = {"pid": pid, "command": printable(command)[:_COMMAND_MAX], "path": os.path.realpath(path)}
    note["is_batch_job"] = any(name in os.environ for name in BATCH_JOB_VARIABLES)
    if middle := os.fork():
        os.close(job)
        with contextlib.suppress(ChildProcessError):  # SIGCHLD is ignored: the kernel has reaped it
            os.waitpid(middle, 0)
        return
    try:
        os.setsid()
        os.chdir("/")
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        null = os.open(os.devnull, os.O_RDWR)
        for fd in {0, 1} - {job}:
            os.dup2(null, fd)
        os.closerange(3, job)
        os.closerange(max(3, job + 1), os.sysconf("SC_OPEN_MAX"))
        if not os.fork():
            _Saver(job, note | {"every_s": every_s}, as_json=as_json).run()
    finally:
        os._exit(0)


def forget(path: str) -> None:
    """Take a job off the daemon's list, unless another saver has it.  If that fails, it is listed as interrupted."""
    with contextlib.suppress(MosixError):
        request("checkpoint.forget", {"path": os.path.realpath(path)})


class _Saver:
    def __init__(self, job: int, note: dict[str, Any], *, as_json: bool) -> None:
        self._job, self._note = job, note | {"refusals": 0}
        self._as_json, self._is_listed = as_json, False
        self._told: dict[str, set[str]] = {}
        with contextlib.suppress(OSError):
            self._note["saved_s"] = os.stat(note["path"]).st_mtime
        self._signals, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writer)
        signal.signal(signal.SIGPWR, lambda *_: None)

    def run(self) -> None:
        due_s = time.monotonic() + self._note["every_s"]
        while True:
            self._tell_daemon()
            left_s = max(0.0, due_s - time.monotonic())
            ready = _readable([self._job, self._signals], left_s if self._is_listed else min(left_s, _RETRY_S))
            if self._job in ready:
                break
            if ready and signal.SIGPWR in os.read(self._signals, 4096):
                if self._end_job():
                    return
            elif time.monotonic() >= due_s:
                self._save()
                due_s = time.monotonic() + self._note["every_s"]
        if not self._note["refusals"]:  # otherwise the shutdown has killed it
            forget(self._note["path"])

    def _end_job(self) -> bool:
        """After a success it says nothing: its standard error may be one of the job's files."""
        try:
            save(self._note["pid"], self._note["path"], "exit")
        except MosixError as error:
            if self._has_ended() and error.code != "not-saved":  # by itself
                return False
            self._warn("end", {f"it will not go on after a reboot. {error.message}"})
            self._save()
            self._note |= {"problem": _short(error.message), "refusals": self._note["refusals"] + 1}
            return False
        return True

    def _save(self) -> None:
        try:
            result = save(self._note["pid"], self._note["path"], "run")
        except MosixError as error:
            self._note["problem"] = _short(error.message)
            self._warn("save", {f"no new checkpoint. {error.message}"})
            return
        self._note |= {"saved_s": time.time(), "problem": ""}
        if self._as_json:
            say_json("checkpoint", result)
        self._warn("save", set() if self._as_json else set(result["notices"]))

    def _tell_daemon(self) -> None:
        try:
            request("checkpoint.note", self._note)
            self._is_listed = True
        except MosixError as error:
            if not self._is_listed and error.exit_status != EXIT_NO_DAEMON:
                self._warn("list", {f"it will not be saved at a shutdown. {error.message}"})

    def _warn(self, topic: str, notices: set[str]) -> None:
        """Does not repeat what it has said last."""
        for notice in () if self._has_ended() else sorted(notices - self._told.get(topic, set())):
            if self._as_json:
                say_json("warning", {"message": notice})
            else:
                warn(notice)
        self._told[topic] = notices

    def _has_ended(self) -> bool:
        return bool(_readable([self._job], 0))


def _short(message: str) -> str:
    return printable(message)[:_PROBLEM_MAX]


def _readable(fds: list[int], timeout_s: float) -> list[int]:
    events = select.poll()
    for fd in fds:
        events.register(fd, select.POLLIN)
    return [fd for fd, _ in events.poll(timeout_s * 1000)]
