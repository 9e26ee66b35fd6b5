"""The options of `mosrun` for checkpoints: --checkpoint, --restart, --inspect and --list."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any

from moscmd.checkpoint_program import run_program
from moscmd.checkpoint_saver import forget, start_saver
from moscmd.command import print_json, printable
from moscmd.mosrun_options import EXIT_OWN_FAULT, interval, usage
from moscmd.restarted_job import RestartedJob
from omprotocol.checkpoint_list import is_discarded
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.process_rows import user_name

DEFAULT_EVERY_S = 3600
_FATES = {"ran-on": "it ran on", "ended": "it ended with the checkpoint", "restarted": "it has been restarted"}


def save_own_program(program: str, path: str, every_s: int | None, *, as_json: bool) -> None:
    """Have the program that this process is about to execute saved periodically.  Raises MosixError."""
    if os.path.lexists(path):
        text = f"{path} exists, and the program was not started: go on with --restart, or remove the file."
        raise MosixError("exists", text, EXIT_OWN_FAULT)
    if not os.access(directory := os.path.dirname(os.path.abspath(path)), os.W_OK):
        raise MosixError("permission", f"{directory} cannot be written; the program was not started.", EXIT_OWN_FAULT)
    start_saver(os.getpid(), os.path.basename(program), path, every_s or DEFAULT_EVERY_S, as_json=as_json)


def use_checkpoint(arguments: Sequence[str]) -> int:
    """Carry out --restart or --inspect, the first of `arguments`, and return the exit status."""
    if len(arguments) < 2:
        raise usage(f"{arguments[0]} needs a file")
    how, path, *rest = arguments
    every_s = 0
    if how == "--restart" and "--every" in rest[:-1]:
        every_s = interval(rest.pop(rest.index("--every") + 1))
        rest.remove("--every")
    if others := set(rest) - {"--json", *(("--force", "--new-input") if how == "--restart" else ())}:
        raise usage(f"{how} does not take {min(others)}")
    as_json = "--json" in rest
    if how == "--inspect":
        return _inspect(path, as_json=as_json)
    job = RestartedJob(path, is_forced="--force" in rest, has_new_input="--new-input" in rest, as_json=as_json)
    if every_s and job.pid > 0:
        start_saver(job.pid, job.command, path, every_s, as_json=as_json)
    else:
        forget(path)
    return job.wait()


def list_jobs(arguments: Sequence[str]) -> int:
    """Carry out --list, the first of `arguments`.  An interrupted job of the caller is left out if its file is gone."""
    if others := set(arguments[1:]) - {"--json"}:
        raise usage(f"--list does not take {min(others)}")
    jobs = [job for job in request("checkpoint.list")["jobs"] if not is_discarded(job)]
    if "--json" in arguments:
        print_json("checkpoint-list", {"jobs": jobs})
        return EXIT_OK
    print(f"{'STATE':<12}{'USER':<10}{'PID':>8}  {'SAVED':<21}{'COMMAND':<16}FILE")
    for job in jobs:
        saved = _local_time(job["saved_s"]) if job["saved_s"] else "not yet"
        who = f"{job['state']:<12}{user_name(job['uid']):<10}{job['pid']:>8}"
        print(printable(f"{who}  {saved:<21}{job['command']:<15} {job['path']}"))
        if job["problem"]:
            print(f"{'':<12}{printable(job['problem'])}")
    return EXIT_OK


def _local_time(time_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(time_s))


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
    saved = _local_time(facts["time_s"])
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
