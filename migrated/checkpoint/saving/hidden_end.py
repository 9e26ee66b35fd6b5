"""At a shutdown, keeps the end of a saved job from its parent, until the shutdown has reached that too.

A script would otherwise go on to its next command, and `make` would delete the job's output.  A process that is traced
when it ends is reported to its parent only when the tracer is gone.  Run as a program, this module is that tracer.
"""

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from migrated.linux.poll import readable
from migrated.linux.process_title import set_title
from migrated.probe.status import parent_of
from migrated.ptrace.tracee import ptrace_request
from omprotocol import linux_calls
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_GRACE_S: Final = scaled(5.0)
"""How long the parent may outlive the last save before it is told."""
_SEIZE: Final = 0x4206
_HIDDEN: Final = b"hidden"


@contextlib.contextmanager
def hiding_ends(run_dir: Path) -> Iterator[None]:
    """The time in which jobs are saved for a shutdown.  Blocks while there is another."""
    with _lock_file(run_dir) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def wait_for_hidden_ends(run_dir: Path) -> None:
    """Block until no end is hidden, so that the jobs' ids can become free."""
    with hiding_ends(run_dir):
        pass


def is_shutting_down(run_dir: Path) -> bool:
    """Whether some process is in `hiding_ends`."""
    with _lock_file(run_dir) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def hide_end(pid: int, run_dir: Path) -> None:
    """Call it for a frozen process that is about to be killed.  Blocks until it is traced.

    Raises MosixError, with a clause about "it".  The process must not be killed then.
    """
    command = [sys.executable, "-I", "-m", __name__, str(pid), str(run_dir)]
    try:
        said = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False).stdout
    except OSError as error:
        said = str(error).encode()
    if said != _HIDDEN:
        why = said.decode(errors="replace") or "the helper for that has failed"
        raise MosixError("not-saved", f"its end cannot be hidden from its parent ({why})", 255)


def _lock_file(run_dir: Path) -> BinaryIO:
    return open(os.open(run_dir / "saving-jobs.lock", os.O_RDONLY | os.O_CREAT, 0o600), "rb")


def _trace(pid: int, run_dir: Path) -> None:
    if (parent_pid := parent_of(pid)) == 1:
        os.write(1, _HIDDEN)
        return
    if os.fork():
        return
    set_title("end", f"for PID {pid}")
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    parents, null = [], os.open(os.devnull, os.O_WRONLY)
    with contextlib.suppress(ProcessLookupError):  # the shutdown has just ended it
        parents = [linux_calls.pidfd_open(parent_pid)] if parent_pid else []  # 0: it is outside this PID namespace
    with _lock_file(run_dir) as lock:
        ptrace_request(_SEIZE, pid)
        os.write(1, _HIDDEN)
        os.dup2(null, 1)  # this lets `hide_end` return
        fcntl.flock(lock, fcntl.LOCK_SH)
        readable(parents, _GRACE_S)


if __name__ == "__main__":
    try:
        _trace(int(sys.argv[1]), Path(sys.argv[2]))
    except (OSError, MosixError) as failure:
        os.write(1, str(failure).encode())
