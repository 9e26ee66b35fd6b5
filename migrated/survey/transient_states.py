"""States of a frozen family in which it cannot be copied, and which pass by themselves.  Reads only."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Collection, Iterable

from migrated.core.refusals import listed
from migrated.linux.procfs import status_field
from migrated.probe.fds import descriptor_limit_reason
from migrated.probe.fds_in_flight import in_flight_reason
from migrated.probe.finished_connects import is_refused
from migrated.probe.relatives import exit_signal_reason, thread_reason
from migrated.probe.reserved_memory import reserved_reason
from migrated.probe.socket_state import CONNECT_IN_PROGRESS
from migrated.probe.status import (
    EXIT_CODE,
    ProcessVanished,
    read_facts,
    stat_fields,
    syscalls_of_threads,
)
from migrated.registry.table import RESOURCES

COMPARING_LOOKS = 10
"""So often a family is let go on for a moment because it `may_compare_files`: some always may."""
_CALLS_BY_NAME = frozenset({2, 4, 6})
"""open, stat and lstat of x86-64."""
_CALLS_AT = frozenset({257, 262, 332})
"""openat, newfstatat and statx."""
_INT = 0xFFFF_FFFF
_AT_FDCWD = -100 & _INT
_STATUS_MAX = 127
_FAULTS = sum(
    1 << (signo - 1) for signo in (signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP)
)


def passing_reason(pids: Iterable[int]) -> str:
    """Why this is not the moment, "" when it is.  `pids`: everybody, also those for whom nobody has waited yet."""
    for pid in pids:
        with contextlib.suppress(ProcessVanished, IndexError):
            fields = stat_fields(pid)
            if fields[0] == "Z":
                continue
            if reason := _fault_under_way(pid):
                return reason
            if is_refused(pid):
                return CONNECT_IN_PROGRESS
            if reason := in_flight_reason([pid]):
                return reason
    return ""


def unasked_status_reason(pids: Iterable[int]) -> str:
    """As `passing_reason`, for who has seccomp filters of its own: who restores it is not heard, and could not give
    the copy of a process that has ended a status above 127 (see criu/end_statuses.py).
    """
    for pid in pids:
        with contextlib.suppress(ProcessVanished, IndexError):
            fields = stat_fields(pid)
            if fields[0] == "Z" and (status := int(fields[EXIT_CODE]) >> 8) > _STATUS_MAX:
                return f"nobody has asked yet with which status ({status}) its child process {pid} has ended"
    return ""


def acquired_reason(pids: Collection[int], own_session: int | None) -> str:
    """What a family has come to away that would have kept it at home; "" for nothing.

    `own_session`: that of its head; None when it must go although those of other sessions lose their terminals,
    or a child its exit signal.
    """
    checks = [resource.check(set(pids)) for resource in RESOURCES]
    for pid in pids:
        with contextlib.suppress(ProcessVanished):
            facts = read_facts(pid)
            if facts.tracer_pid:
                return f"{facts.comm} is traced"
            if facts.state == "Z" and facts.threads > 1:
                return f"the main thread of {facts.comm} has ended"
            if reason := thread_reason(pid):
                return reason
            if own_session is not None and facts.tty_device and facts.sid not in (pid, own_session):
                return "holds the terminal of a session"
            if reason := descriptor_limit_reason(pid) or listed(
                [why for one in checks for why in one.acquired_reasons(pid)]
            ):
                return reason
            if own_session is not None and facts.ppid in pids and (reason := exit_signal_reason(pid)):
                return reason
    return reserved_reason(pids)


def may_compare_files(pids: Iterable[int]) -> bool:
    """Whether one of them, frozen, has just asked what a name is, or has just opened one.

    `cp` and others make sure that both are the same file, and elsewhere that has another device number.  Who is
    stopped between his calls, which is rare with those who do this all the time, is not found out.  Who looks a name
    up in a directory that he has open walks a tree, and goes on seeing the numbers that he knows (mount_kinds.py).
    """
    for pid in pids:
        for _, call in syscalls_of_threads(pid):
            if call.number in _CALLS_BY_NAME or (call.number in _CALLS_AT and call.arguments[0] & _INT == _AT_FDCWD):
                return True
    return False


def _fault_under_way(pid: int) -> str:
    """A thread that has just used memory it may not use, as garbage collectors have it: CRIU cannot make it do calls
    before it has been told so.
    """
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):
                if int(status_field(f"{pid}/task/{tid}", "SigPnd"), 16) & _FAULTS:
                    return f"its thread {tid} is about to handle a fault"
    return ""
