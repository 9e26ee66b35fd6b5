"""The `hold` shim, which suspends a process temporarily when memory is short.

It is a separate process so that the suspension ends even if the daemon dies or hangs.  It resumes the process after the
specified time, on SIGTERM, or when the daemon has ended.  If it is killed, the daemon resumes the process from the
shim's record.  It holds the process's lock, since a move and a suspension would each thaw what the other has frozen.
"""

import contextlib
import json
import os
import select
import signal
import sys
from pathlib import Path

import msgspec

from migrated.core.errors import ProcessGone
from migrated.deputy.process_lock import ProcessLock
from migrated.linux.process_title import set_title
from migrated.probe.status import read_facts
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import thaw_and_resume
from omprotocol import linux_calls

_LOCK_TIMEOUT_S = 1.0
"""The shim of a move that has just failed may still be exiting."""


class SuspendSpec(msgspec.Struct, frozen=True):
    """The process to suspend, the maximum duration, the record file, and the directory of the process's lock."""

    pid: int
    start_ticks: int
    seconds: float
    record: str
    lock_dir: str = ""
    daemon_pid: int = 0


def main() -> int:
    """Freeze the process, print this shim's PID, wait, and resume the process."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=SuspendSpec)
    set_title("hold", f"for PID {spec.pid}")
    signalled, wake_up = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wake_up)
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    daemon, record = linux_calls.pidfd_open(spec.daemon_pid), Path(spec.record)
    with contextlib.ExitStack() as undo:
        undo.callback(ProcessLock.take(Path(spec.lock_dir), spec.pid, _LOCK_TIMEOUT_S).release)
        if read_facts(spec.pid).start_ticks != spec.start_ticks:
            raise ProcessGone(spec.pid)
        try:
            process = linux_calls.pidfd_open(spec.pid)
        except ProcessLookupError:
            raise ProcessGone(spec.pid) from None
        freezer = Freezer.create(spec.pid, f"hold{spec.pid}")
        record.parent.mkdir(parents=True, exist_ok=True)
        record.write_text(json.dumps(freezer.to_json()))
        undo.callback(resume_from_record, record)  # from here on the process may be frozen
        freezer.freeze()
        sys.stdout.write(f"{os.getpid()}\n")
        sys.stdout.flush()
        select.select([signalled, daemon, process], [], [], spec.seconds)
    return 0


def resume_from_record(record: Path) -> None:
    """Resume the process named in `record` and delete the record.  Idempotent; may block."""
    try:
        freezer = Freezer.from_json(json.loads(record.read_text()))
    except FileNotFoundError:
        return
    if freezer.frozen:
        thaw_and_resume(freezer.pids, freezer)
    freezer.release()
    record.unlink(missing_ok=True)
