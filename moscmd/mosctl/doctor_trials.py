"""The trials of `mosctl doctor`: children of this command are saved and restarted, moved, and placed.

An ordinary user's child that is to leave inherits what any job of that shell would: rights, limits, environment,
directory and further descriptors.  So whatever keeps that shell's jobs at home also fails a trial.
"""

import contextlib
import os
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from moscmd.checkpoints.program import save
from omprotocol.checkpoint_save import SaveKind
from omprotocol.control import request
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

ANSWER_S = scaled(120.0)
ECHO_S = scaled(20.0)
NOBODY = 65534
_PLACEMENT_TRIES = 3
"""A single start may stay at home by chance, for example while the link to the node is being opened."""
_DELIBERATE_REFUSALS = ("blocked", "stopped")
"""Error codes of a move that was refused because of an administrator's setting, not a fault."""
_ECHO_SCRIPT = f'printf {DOCTOR_PROCESS} >/proc/self/comm; while read -r line; do echo "$line"; done'
_ECHO_PROGRAM = "/bin/cat"
_EXEC_SCRIPT = f'for _ in 1 2; do read -r line; echo "$line"; done; exec {_ECHO_PROGRAM}'


def try_checkpoint() -> tuple[str, str]:
    """Save a shell, end it, and have it echo a line after a restart. Returns the finding's state and text."""
    began, step = time.monotonic(), "saving it"
    try:
        with tempfile.TemporaryDirectory(prefix=f"{DOCTOR_PROCESS}-") as directory:
            path = os.path.join(directory, "checkpoint")
            with _shell(_ECHO_SCRIPT, cwd="/", env={}) as process:
                _echo(process)
                if reasons := request("process.get", {"pid": process.pid}, timeout_s=ANSWER_S)["cantmove"]:
                    return "skipped", f"a test process of this shell cannot be saved: {reasons[0]}"
                save(process.pid, path, SaveKind.RUN)
            step = "restarting it"
            _restart(path)
    except (MosixError, OSError, subprocess.TimeoutExpired) as error:
        return "failed", f"a test process failed in {step}: {str(error).rstrip('.')}. The daemon's log may say more."
    return "ok", f"a test process was saved and restarted in {time.monotonic() - began:.1f} s"


def _restart(path: str) -> None:
    command = [sys.executable, "-I", "-m", "moscmd.mosrun", "--restart", path, "--force", "--new-input"]
    line = f"{os.urandom(8).hex()}\n"
    done = subprocess.run(command, input=line, capture_output=True, text=True, timeout=ANSWER_S, check=False)
    if done.returncode or done.stdout != line:
        why = done.stderr.strip().rpartition("\n")[2] if done.returncode else "It did not echo its input."
        raise MosixError("failed", why or f"It has ended with status {done.returncode}.")


def try_move(node: int) -> tuple[str, str]:
    """Move a shell to `node` and back, and have it echo a line on each node. Returns the finding's state and text."""
    with _child(_ECHO_SCRIPT) as process:
        step = "starting it"
        try:
            _echo(process)
            began = time.monotonic()
            for step, to in (("moving it there", node), ("bringing it home", "home")):  # noqa: B007
                request("migrate", {"pid": process.pid, "to": to}, timeout_s=ANSWER_S)
                _echo(process)
            return "ok", f"a test process went there and back in {time.monotonic() - began:.1f} s"
        except MosixError as error:
            if error.code in _DELIBERATE_REFUSALS:
                return "skipped", error.message
            return "failed", f"a test process failed in {step}: {error.message} The logs of both daemons say more."


def try_placement(node: int) -> tuple[str, str]:
    """Start a program on `node`, as the compilers of a build are. Returns the finding's state and text."""
    verdict = "skipped", "that node takes no programs now, or the link to it did not open; see this daemon's log"
    try:
        if _recent_starts() is None:
            return "skipped", "place_at_exec is off in openmosix.toml"
        for _ in range(_PLACEMENT_TRIES):
            match _place(node):
                case {"what": "placed"}:
                    return "ok", "a test program of this shell was started there"
                case {"why": why}:
                    verdict = "failed", f"a test program of this shell ran at home: {why}"
    except MosixError as error:
        return "failed", f"a test program of this shell could not be started there: {error.message}"
    return verdict


def _place(node: int) -> dict[str, Any] | None:
    """Returns the daemon's last record of the start, or None if it has not tried to place the program."""
    with _child(_EXEC_SCRIPT) as process:
        _echo(process)
        order = {"pid": process.pid, "to": node, "program": os.path.realpath(_ECHO_PROGRAM)}
        request("process.place", order, timeout_s=ANSWER_S)
        _echo(process)  # the shell executes the program after this line
        request("process.placed", {"pid": process.pid}, timeout_s=ANSWER_S)
        _echo(process)
        return next((one for one in reversed(_recent_starts() or []) if one["pid"] == process.pid), None)


def _recent_starts() -> list[dict[str, Any]] | None:
    return request("balancing.decisions", timeout_s=ANSWER_S).get("starts")


def _child(script: str) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    if os.geteuid() == 0:  # a node may refuse root's processes
        return _shell(script, user=NOBODY, group=NOBODY, extra_groups=[], cwd="/", env={})
    return _shell(script, close_fds=False)


@contextlib.contextmanager
def _shell(script: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    pipe = subprocess.PIPE
    with subprocess.Popen(
        ["/bin/sh", "-c", script], bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe, process_group=0, **options
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def _echo(process: subprocess.Popen[bytes]) -> None:
    assert process.stdin is not None
    assert process.stdout is not None
    line = os.urandom(8).hex().encode() + b"\n"
    try:
        process.stdin.write(line)
    except BrokenPipeError:
        raise MosixError("ended", "It has ended.") from None
    if not select.select([process.stdout], [], [], ECHO_S)[0] or process.stdout.read(len(line)) != line:
        raise MosixError("failed", "It did not echo its input.")
