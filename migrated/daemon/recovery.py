"""Recovers a process whose home shim is gone: thaws or terminates it, according to its journal record.

The daemon does this at startup, and whenever a shim exits and leaves a record.  Recovery holds the process lock, which
guarantees that the old shim's helpers are dead and that no new shim starts.  It runs in a thread, because it may wait
for a CRIU that is still attached to the process.
"""

import contextlib
import logging
import os
import signal
import time
from pathlib import Path

from migrated.core.commit_states import Recovery, recovery
from migrated.core.errors import ProcessGone
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.deputy.forked_records import read_forked
from migrated.deputy.process_lock import LOCK_NAME, ProcessLock
from migrated.home.journal import Ending, Journal, Record
from migrated.probe.status import boot_id, read_facts
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import thaw_and_resume
from omprotocol import linux_calls
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_LOCK_TIMEOUT_S = scaled(30.0)
_CRIU_TIMEOUT_S = scaled(20.0)
_POLL_S = 0.02
_LOST = frozenset({Recovery.REPORT_DEATH, Recovery.REPORT_END})
KILLED = Ending(exited=False, status=int(signal.SIGKILL))


def recover(record: Record, journal: Journal, work_dir: Path) -> str:
    """Recover the process of `record`, remove the record, and return a description of the result.

    In state COMMITTED the caller must know that the body no longer runs.  Blocks.  Raises MosixError("busy") if a shim
    still holds the process lock.
    """
    lock = ProcessLock.take(work_dir, record.pid, _LOCK_TIMEOUT_S)
    try:
        had_effect = lock.had_effect
        done = _recover_locked(record, had_effect, read_forked(work_dir))
        journal.remove(record.pid)
    finally:
        clear_work_dir(work_dir)
        lock.release()
    event = "process.ended_with_shim" if _is_body_lost(record, had_effect) else "process.recovered"
    _log.warning(event, extra={"pid": record.pid, "state": str(record.state), "done": done})
    return done


def clear_work_dir(work_dir: Path) -> None:
    """Remove what a dead shim left in its directory, except the lock file."""
    for path in [*work_dir.glob("images/*"), *(one for one in work_dir.glob("*") if one.name != LOCK_NAME)]:
        with contextlib.suppress(OSError):
            path.unlink()
    with contextlib.suppress(OSError):
        (work_dir / "images").rmdir()


def _is_body_lost(record: Record, had_effect: bool) -> bool:
    action = recovery(record.state)
    return action in _LOST or (action is Recovery.ASK_GUEST and had_effect)


def _recover_locked(record: Record, had_effect: bool, forked: dict[int, int]) -> str:
    pidfd = _open_pidfd(record.pid, record.start_ticks, record.boot_id)
    action = recovery(record.state)
    if _is_body_lost(record, had_effect):
        _kill_descendants(record.members | forked, record.boot_id)
    if pidfd is None:
        _release(record)
        return "it had ended"
    try:
        match action:
            case Recovery.THAW:
                return _thaw(record)
            case Recovery.ASK_GUEST:
                return _terminate(record, pidfd, KILLED) if had_effect else _thaw(record)
            case Recovery.REPORT_DEATH:
                return _terminate(record, pidfd, KILLED)
            case Recovery.REPORT_END:
                return _terminate(record, pidfd, record.ending or KILLED)
            case Recovery.FORGET if record.ending is not None:  # only its orphans have returned
                return _terminate(record, pidfd, record.ending)
            case Recovery.FORGET:
                return "runs at home"
    finally:
        os.close(pidfd)


def _kill_descendants(members: dict[int, int], boot: str) -> None:
    """Kill the deputies of the descendants, whose bodies are lost too."""
    for pid, start_ticks in members.items():
        pidfd = _open_pidfd(pid, start_ticks, boot)
        if pidfd is not None:
            with contextlib.suppress(ProcessLookupError):
                linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
            os.close(pidfd)


def _open_pidfd(pid: int, start_ticks: int, boot: str) -> int | None:
    """Return a pidfd of the recorded process, or None if it is gone or its PID has been reused."""
    if boot != boot_id():
        return None
    try:
        pidfd = linux_calls.pidfd_open(pid)
    except ProcessLookupError:
        return None
    with contextlib.suppress(ProcessGone):
        facts = read_facts(pid)
        if facts.start_ticks == start_ticks and facts.state not in "ZX":
            return pidfd
    os.close(pidfd)
    return None


def _thaw(record: Record) -> str:
    deadline = time.monotonic() + _CRIU_TIMEOUT_S
    while time.monotonic() < deadline and _is_traced(record.pid):
        time.sleep(_POLL_S)
    if record.freezer is not None and (freezer := Freezer.from_json(record.freezer)).frozen:
        thaw_and_resume(freezer.tree, freezer, record.waits)
    _release(record)
    return "it runs at home"


def _release(record: Record) -> None:
    if record.freezer is not None:
        Freezer.from_json(record.freezer).release()


def _is_traced(pid: int) -> bool:
    try:
        return read_facts(pid).tracer_pid != 0
    except ProcessGone:
        return False


def _terminate(record: Record, pidfd: int, ending: Ending) -> str:
    """Make the deputy exit as its body did.  Falls back to SIGKILL if the deputy cannot be reached."""
    try:
        if record.deputy is None or ending == KILLED:
            raise ProcessGone(record.pid)
        channel = DeputyChannel.open(record.pid, Deputy.from_json(record.deputy))
        try:
            if ending.exited:
                channel.exit(ending.status & 0xFF)
            else:
                channel.die(ending.status)
        finally:
            channel.close()
    except MosixError, OSError, ValueError:
        with contextlib.suppress(ProcessLookupError):
            linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
        _release(record)
        return "its body was lost; it was ended with SIGKILL"
    return "it was ended as its body had ended"
