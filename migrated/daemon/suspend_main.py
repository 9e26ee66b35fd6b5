"""Suspending a process for a while because memory is short: `hold` among the shims.

A process of its own, so that the suspended one goes on in time whatever becomes of the daemon.  It is told when by
its specification, or sooner by SIGTERM.  The record it keeps lets the daemon do the same when this one was killed.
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
from migrated.ptrace.short_transfers import go_on


class HoldSpec(msgspec.Struct, frozen=True):
    """Which process, for how long at most, and where the record is kept."""

    pid: int
    start_ticks: int
    seconds: float
    record: str


def main() -> int:
    """Suspend, say the own PID, wait, let go."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=HoldSpec)
    set_title("hold", f"for PID {spec.pid}")
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    if read_facts(spec.pid).start_ticks != spec.start_ticks:
        return 1
    record = Path(spec.record)
    freezer = Freezer.create(spec.pid, f"hold{spec.pid}")
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text(json.dumps(freezer.to_json()))
    try:  # from here on the record stands for a process that may stand still
        freezer.freeze()
        sys.stdout.write(f"{os.getpid()}\n")
        sys.stdout.flush()
        signal.sigtimedwait({signal.SIGTERM}, spec.seconds)
    finally:
        let_go(record)
    return 0


def let_go(record: Path) -> None:
    """Let the process of a record go on, and forget the record.  Harmless when that has been done; may block."""
    try:
        freezer = Freezer.from_json(json.loads(record.read_text()))
    except FileNotFoundError:
        return
    if freezer.frozen:
        go_on(freezer.pids, freezer)
    freezer.release()
    record.unlink(missing_ok=True)
