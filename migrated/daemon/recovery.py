"""What home does with a process whose shim is gone: thaw it, or report its end, as the journal says.

Used by the daemon at its start for every record, and at once when a shim it watches ends with a record left.  Holds
the claim on the process meanwhile, so that everything that is left of the shim is dead and no other one begins.
Runs in a thread: it waits for a CRIU that may still be at work on the process.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import time
from pathlib import Path

from migrated.core.commit_states import Recovery, recovery
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Hollow
from migrated.deputy.process_lock import Claim
from migrated.home.journal import Ending, Journal, Record
from migrated.probe.status import ProcessVanished, boot_id, read_facts
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import go_on
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_CLAIM_LIMIT_S = scaled(30.0)
_CRIU_LIMIT_S = scaled(20.0)
_POLL_S = 0.02
_LOST = frozenset({Recovery.REPORT_DEATH, Recovery.REPORT_END})
KILLED = Ending(exited=False, status=int(signal.SIGKILL))


def recover(record: Record, journal: Journal, work_dir: Path) -> str:
    """Put the process of `record` right and forget the record; returns what was done, in words.

    In state COMMITTED the copy must be known not to run any more.  Blocks; raises Claimed when a shim still lives.
    """
    claim = Claim.take(work_dir, record.pid, _CLAIM_LIMIT_S)
    try:
        done = _put_right(record, claim.had_effect)
        journal.remove(record.pid)
    finally:
        clear_work_dir(work_dir)
        claim.release()
    _log.warning("process.recovered", extra={"pid": record.pid, "state": str(record.state), "done": done})
    return done


def clear_work_dir(work_dir: Path) -> None:
    """Remove what a dead shim left in its directory, but for the claim."""
    for path in [*work_dir.glob("images/*"), work_dir / "control"]:
        with contextlib.suppress(OSError):
            path.unlink()
    with contextlib.suppress(OSError):
        (work_dir / "images").rmdir()


def _put_right(record: Record, had_effect: bool) -> str:
    pidfd = _original(record.pid, record.start_ticks, record.boot_id)
    due = recovery(record.state)
    if due in _LOST or (due is Recovery.ASK_GUEST and had_effect):
        _end_members(record)
    if pidfd is None:
        _release(record)
        return "it had ended"
    try:
        match due:
            case Recovery.THAW:
                return _thaw(record)
            case Recovery.ASK_GUEST:
                return _end(record, pidfd, KILLED) if had_effect else _thaw(record)
            case Recovery.REPORT_DEATH:
                return _end(record, pidfd, KILLED)
            case Recovery.REPORT_END:
                return _end(record, pidfd, record.ending or KILLED)
            case Recovery.FORGET:
                return "runs at home"
    finally:
        os.close(pidfd)


def _end_members(record: Record) -> None:
    """The bodies of its descendants are lost as well."""
    for pid, start_ticks in record.members.items():
        pidfd = _original(pid, start_ticks, record.boot_id)
        if pidfd is not None:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(pidfd, signal.SIGKILL)
            os.close(pidfd)


def _original(pid: int, start_ticks: int, boot: str) -> int | None:
    """A pidfd of the very process of a record, or None when it is gone; a reused PID is not it."""
    if boot != boot_id():
        return None
    try:
        pidfd = os.pidfd_open(pid)
    except ProcessLookupError:
        return None
    with contextlib.suppress(ProcessVanished):
        facts = read_facts(pid)
        if facts.start_ticks == start_ticks and facts.state not in "ZX":
            return pidfd
    os.close(pidfd)
    return None


def _thaw(record: Record) -> str:
    deadline = time.monotonic() + _CRIU_LIMIT_S
    while time.monotonic() < deadline and _is_traced(record.pid):
        time.sleep(_POLL_S)
    if record.freezer is not None and (freezer := Freezer.from_json(record.freezer)).frozen:
        go_on(freezer.family, freezer, record.waits)
    _release(record)
    return "it runs at home"


def _release(record: Record) -> None:
    if record.freezer is not None:
        Freezer.from_json(record.freezer).release()


def _is_traced(pid: int) -> bool:
    try:
        return read_facts(pid).tracer_pid != 0
    except ProcessVanished:
        return False


def _end(record: Record, pidfd: int, ending: Ending) -> str:
    """End the original as its body ended, through the deputy; by SIGKILL where there is no deputy to ask."""
    try:
        if record.hollow is None or ending == KILLED:
            raise ProcessVanished(record.pid)
        channel = DeputyChannel.open(record.pid, Hollow.from_json(record.hollow))
        try:
            if ending.exited:
                channel.exit(ending.status & 0xFF)
            else:
                channel.die(ending.status)
        finally:
            channel.close()
    except (MosixError, OSError, ValueError):
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(pidfd, signal.SIGKILL)
        _release(record)
        return "its body was lost; it was ended with SIGKILL"
    return "it was ended as its body had ended"
