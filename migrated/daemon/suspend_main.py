"""The `hold` shim, which suspends a process temporarily when memory is short.

It is a separate process so that the suspension ends on time even if the daemon dies.  It resumes the process after the
specified time, or earlier on SIGTERM.  If it is killed, the daemon resumes the process from the shim's record.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path

import msgspec

from migrated.linux.process_title import set_title
from migrated.probe.status import read_facts
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import thaw_and_resume


class SuspendSpec(msgspec.Struct, frozen=True):
    """The process to suspend, the maximum duration, and the path of the record file."""

    pid: int
    start_ticks: int
    seconds: float
    record: str


def main() -> int:
    """Freeze the process, print this shim's PID, wait, and resume the process."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=SuspendSpec)
    set_title("hold", f"for PID {spec.pid}")
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    if read_facts(spec.pid).start_ticks != spec.start_ticks:
        return 1
    record = Path(spec.record)
    freezer = Freezer.create(spec.pid, f"hold{spec.pid}")
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text(json.dumps(freezer.to_json()))
    try:  # from here on the process may be frozen, and the record allows resuming it
        freezer.freeze()
        sys.stdout.write(f"{os.getpid()}\n")
        sys.stdout.flush()
        signal.sigtimedwait({signal.SIGTERM}, spec.seconds)
    finally:
        resume_from_record(record)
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
