"""The options of `mosrun` for checkpoints: --checkpoint, --restart, --inspect and --list."""

import contextlib
import os
import shlex
import time
from collections.abc import Iterator, Sequence
from typing import Any

from moscmd.checkpoints.program import run_program
from moscmd.checkpoints.restarted_job import RestartedJob
from moscmd.checkpoints.saver import ProtectedJob, forget, start_saver
from moscmd.checkpoints.tmpdir import make_tmpdir
from moscmd.command import print_json, printable
from moscmd.mosrun_options import EXIT_OWN_FAULT, interval, usage
from moscmd.placement_watch import warn
from omprotocol import linux_calls
from omprotocol.checkpoint_claim import CheckpointClaim, is_checkpoint
from omprotocol.checkpoint_list import is_discarded, protection_notice
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.job_mark import CHECKPOINT_ID_VARIABLE, CHECKPOINTED_VARIABLE
from omprotocol.printable_text import shell_word
from omprotocol.process_rows import user_name

DEFAULT_EVERY_S = 3600
_FATES = {
    "ran-on": "it ran on",
    "ended": "it ended with the checkpoint",
    "restarted": "it has been restarted",
    "finished": "it has finished since",
}
_IF_MISSING = {"--put-back": "put-back", "--leave-missing": "leave"}
_SHOWN_COMMAND_MAX = 80
_ADVICE = "To protect the whole pipeline, loop or script, give it to mosrun: mosrun --checkpoint {} sh -c {}"


def save_own_program(
    program: list[str], path: str, every_s: int | None, *, has_own_tmpdir: bool, as_json: bool
) -> None:
    """Have the program that this process is about to execute saved periodically.  Raises MosixError."""
    real_path, outcome = os.path.realpath(path), f"The program was not started with {path}"
    with _as_refusal(outcome):
        if os.path.lexists(path) and not is_checkpoint(path):
            advice = "Name a new file before the program: mosrun --checkpoint FILE PROGRAM"
            raise MosixError("exists", f"that file exists, and is not a checkpoint. {advice}")
    if not os.access(directory := os.path.dirname(real_path), os.W_OK):
        raise MosixError("permission", f"{directory} cannot be written; the program was not started.", EXIT_OWN_FAULT)
    with contextlib.ExitStack() as on_failure:
        with _as_refusal(outcome):
            on_failure.callback((claim := CheckpointClaim(path)).release)
            is_free = not os.path.lexists(path) or _make_way(real_path)
        if not is_free:
            text = f"{path} exists, and the program was not started: go on with --restart, or remove the file."
            raise MosixError("exists", text, EXIT_OWN_FAULT)
        with _as_refusal(outcome):
            tmpdir = make_tmpdir() if has_own_tmpdir else ""
        on_failure.pop_all()
    os.environ |= {CHECKPOINTED_VARIABLE: "1", CHECKPOINT_ID_VARIABLE: os.urandom(8).hex()}
    name, advice = os.path.basename(program[0]), _advice(path, program)
    job = ProtectedJob(os.getpid(), name, real_path, every_s or DEFAULT_EVERY_S, tmpdir, advice, as_json)
    start_saver(job, linux_calls.pidfd_open(job.pid), claim)


def _make_way(path: str) -> bool:
    """Rename `path` if it is the checkpoint of a job that has finished."""
    if (previous := run_program(["make-way", path])["renamed_to"]) and os.isatty(2):
        warn(f"the job of {path} has ended, so this is a new start. Its checkpoint is kept as {previous}.")
    return bool(previous)


def _advice(path: str, program: list[str]) -> str:
    is_simple = (words := " ".join(program)) == shlex.join(program) and len(words) <= _SHOWN_COMMAND_MAX
    return _ADVICE.format(shell_word(path), shell_word(f"... {words if is_simple else program[0]} ..."))


@contextlib.contextmanager
def _as_refusal(outcome: str) -> Iterator[None]:
    try:
        yield
    except MosixError as error:
        raise MosixError(error.code, f"{outcome}: {error.message.rstrip('.')}.", EXIT_OWN_FAULT) from None
    except OSError as error:
        raise MosixError("failed", f"{outcome}: {error.strerror} ({error.filename}).", EXIT_OWN_FAULT) from None


def use_checkpoint(arguments: Sequence[str]) -> int:
    """Carry out --restart or --inspect, the first of `arguments`, and return the exit status."""
    if len(arguments) < 2:
        raise usage(f"{arguments[0]} needs a file")
    how, path, *rest = arguments
    every_s = 0
    if how == "--restart" and "--every" in rest[:-1]:
        every_s = interval(rest.pop(rest.index("--every") + 1))
        rest.remove("--every")
    if others := set(rest) - {"--json", *(("--force", "--new-input", *_IF_MISSING) if how == "--restart" else ())}:
        raise usage(f"{how} does not take {min(others)}")
    if set(rest) >= _IF_MISSING.keys():
        raise usage("--put-back and --leave-missing exclude each other")
    if how == "--inspect":
        return _inspect(path, as_json="--json" in rest)
    return _restart(path, every_s, rest).wait()


def _restart(path: str, every_s: int, options: list[str]) -> RestartedJob:
    """The job gets a saver if it had one before, or if `every_s` is not 0."""
    real_path, claim, as_json = os.path.realpath(path), None, "--json" in options
    with contextlib.ExitStack() as unless_saved:
        with _as_refusal(f"{path} was not restarted"):
            listed = [job for job in request("checkpoint.list")["jobs"] if job["path"] == real_path]
            if os.access(os.path.dirname(real_path), os.W_OK):
                unless_saved.callback((claim := CheckpointClaim(path)).release)
        job = RestartedJob(
            path,
            is_forced="--force" in options,
            has_new_input="--new-input" in options,
            if_missing=next((_IF_MISSING[one] for one in options if one in _IF_MISSING), ""),
            as_json=as_json,
        )
        # An earlier release kept the interval only in the list.
        every_s = every_s or job.saver.get("every_s") or (listed[0]["every_s"] if listed else 0)
        forget(path)
        if every_s and claim is None:
            warn(f"the job is not protected: {os.path.dirname(real_path)} cannot be written.")
        elif every_s and claim is not None:
            unless_saved.pop_all()
            tmpdir, advice = job.saver.get("tmpdir", ""), _advice(path, [job.command])
            start_saver(
                ProtectedJob(job.pid, job.command, real_path, every_s, tmpdir, advice, as_json), job.pidfd, claim
            )
    return job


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
            print(f"{'':<12}{printable(protection_notice(job) or job['problem'])}")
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
    needed = {
        "--force": facts["needs_force"],
        "--new-input": facts["needs_new_input"],
        "--put-back or --leave-missing": facts["missing_temporary"],
    }
    options = " and ".join(option for option, is_needed in needed.items() if is_needed)
    outcome = "exact" if facts["is_exact"] else "possible"
    return [
        ("job", f"{facts['command']}, PID {facts['pid']}, in {facts['directory']}"),
        ("saved", f"{saved} on {facts['host']}; {_FATES[facts['fate']]}"),
        ("processes", str(facts["processes"])),
        ("threads", str(facts["threads"])),
        ("memory", f"{facts['memory_bytes'] / (1 << 20):.1f} MiB"),
        *((one["role"], one["path"]) for one in facts["files"] if one["role"] != "mapped"),
        *([("temporary", f"{len(facts['temporary'])} closed files and folders")] if facts["temporary"] else []),
        ("restart", "not possible now" if facts["obstacles"] else f"needs {options}" if options else outcome),
        *(("", why) for why in facts["obstacles"] or facts["doubts"] + facts["remarks"]),
    ]
