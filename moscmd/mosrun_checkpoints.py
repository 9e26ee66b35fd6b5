"""The options of `mosrun` for checkpoints: --checkpoint, --restart and --inspect."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import time
from collections.abc import Sequence
from typing import Any

from moscmd.checkpoint_program import run_program, save
from moscmd.command import print_json, printable
from moscmd.mosrun_options import EXIT_OWN_FAULT, interval, usage
from moscmd.placement_watch import warn
from moscmd.restarted_job import RestartedJob
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError

DEFAULT_EVERY_S = 3600
_FATES = {"ran-on": "it ran on", "ended": "it ended with the checkpoint", "restarted": "it has been restarted"}


def save_own_program(path: str, every_s: int | None) -> None:
    """Have the program that this process is about to execute saved periodically.  Raises MosixError."""
    if os.path.lexists(path):
        text = f"{path} exists, and the program was not started: go on with --restart, or remove the file."
        raise MosixError("exists", text, EXIT_OWN_FAULT)
    if not os.access(directory := os.path.dirname(os.path.abspath(path)), os.W_OK):
        raise MosixError("permission", f"{directory} cannot be written; the program was not started.", EXIT_OWN_FAULT)
    _start_saver(os.getpid(), path, every_s or DEFAULT_EVERY_S)


def use_checkpoint(arguments: Sequence[str]) -> int:
    """Carry out --restart or --inspect, the first of `arguments`, and return the exit status."""
    if len(arguments) < 2:
        raise usage(f"{arguments[0]} needs a file")
    how, path, *rest = arguments
    every_s = 0
    if how == "--restart" and "--every" in rest[:-1]:
        every_s = interval(rest.pop(rest.index("--every") + 1))
        rest.remove("--every")
    if others := set(rest) - ({"--force", "--new-input"} if how == "--restart" else {"--json"}):
        raise usage(f"{how} does not take {min(others)}")
    if how == "--inspect":
        return _inspect(path, as_json=bool(rest))
    job = RestartedJob(path, is_forced="--force" in rest, has_new_input="--new-input" in rest)
    if every_s and job.pid > 0:
        _start_saver(job.pid, path, every_s)
    return job.wait()


def _start_saver(pid: int, path: str, every_s: int) -> None:
    """The saver is not a child of the job, keeps only standard error open, and exits with the job."""
    try:
        job = os.pidfd_open(pid)
    except ProcessLookupError:
        return
    path = os.path.abspath(path)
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
            _save_until_end(pid, job, path, every_s)
    finally:
        os._exit(0)


def _save_until_end(pid: int, job: int, path: str, every_s: int) -> None:
    ended, told = select.poll(), set[str]()
    ended.register(job, select.POLLIN)
    while not ended.poll(every_s * 1000):
        try:
            notices = set(save(pid, path, "run")["notices"])
        except MosixError as error:
            notices = {f"no new checkpoint. {error.message}"}
        for notice in () if ended.poll(0) else sorted(notices - told):
            warn(notice)
        told = notices


def _inspect(path: str, *, as_json: bool) -> int:
    try:
        with open(path, "rb") as file:
            facts = run_program(["inspect"], file.fileno())
    except OSError as error:
        raise MosixError("not-found", f"{path} cannot be read: {error.strerror}.", EXIT_OWN_FAULT) from None
    except MosixError as error:
        raise MosixError(error.code, f"{path} cannot be read: {error.message}.", EXIT_OWN_FAULT) from None
    if as_json:
        print_json("checkpoint-file", facts)
    else:
        print("\n".join(f"{name:<11}{printable(text)}" for name, text in _rows(facts)))
    return EXIT_FAILED if facts["obstacles"] or facts["doubts"] or facts["needs_new_input"] else EXIT_OK


def _rows(facts: dict[str, Any]) -> list[tuple[str, str]]:
    saved = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(facts["time_s"]))
    options = " and ".join(["--force"] * bool(facts["doubts"]) + ["--new-input"] * facts["needs_new_input"])
    return [
        ("job", f"{facts['command']}, PID {facts['pid']}, in {facts['directory']}"),
        ("saved", f"{saved} on {facts['host']}; {_FATES[facts['fate']]}"),
        ("processes", str(facts["processes"])),
        ("threads", str(facts["threads"])),
        ("memory", f"{facts['memory_bytes'] / (1 << 20):.1f} MiB"),
        *((one["role"], one["path"]) for one in facts["files"] if one["role"] != "mapped"),
        ("restart", "not possible now" if facts["obstacles"] else f"needs {options}" if options else "exact"),
        *(("", why) for why in facts["obstacles"] or facts["doubts"]),
    ]
