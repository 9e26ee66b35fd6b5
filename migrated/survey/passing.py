"""States of a frozen family in which it cannot be copied, and which pass by themselves.  Reads only."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Callable, Collection, Iterable

from migrated.core.reasons import listed
from migrated.survey.anonymous import acquired_kinds
from migrated.survey.descriptors import socket_links, spare_reason
from migrated.survey.facts import EXIT_CODE, ProcessVanished, read_facts, read_of_threads, stat_fields
from migrated.survey.family_sockets import lost_name_reasons
from migrated.survey.in_flight import in_flight_reason
from migrated.survey.kinship import exit_signal_reason, thread_reason
from migrated.survey.made_connections import is_refused
from migrated.survey.open_sockets import CALLS
from migrated.survey.reserved import reserved_reason
from migrated.survey.unix_sockets import UnixSocket, unix_sockets

COMPARING_LOOKS = 10
"""So often a family is let go on for a moment because it `may_compare_files`: some always may."""
_CALLS_BY_NAME = frozenset(map(str, (2, 4, 6)))
"""open, stat and lstat of x86-64."""
_CALLS_AT = frozenset(map(str, (257, 262, 332)))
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
                return CALLS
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
            if reason := spare_reason(pid) or listed([*acquired_kinds(pid), *lost_name_reasons(pid)]):
                return reason
            if own_session is not None and facts.ppid in pids and (reason := exit_signal_reason(pid)):
                return reason
    return reserved_reason(pids)


def calls_itself(pids: Collection[int], asking: socket.socket | None) -> bool:
    """Whether one of them has called a unix socket of theirs, and is not accepted yet."""
    return has_callers(pids, asking) and _has(
        pids, asking, lambda one: one.type != socket.SOCK_DGRAM and one.is_connected and not (one.peer or one.shutdown)
    )


def is_unsettled(pids: Collection[int], asking: socket.socket | None = None) -> bool:
    """Whether CRIU cannot copy now what a socket has come to, which often passes: a call that waits (`has_callers`), or
    that it is about to listen.
    """
    return _has(pids, asking, lambda one: _is_called(one) or one.is_begun)


def may_compare_files(pids: Iterable[int]) -> bool:
    """Whether one of them, frozen, has just asked what a name is, or has just opened one.

    `cp` and others make sure that both are the same file, and elsewhere that has another device number.  Who is
    stopped between his calls, which is rare with those who do this all the time, is not found out.  Who looks a name
    up in a directory that he has open walks a tree, and goes on seeing the numbers that he knows (mount_kinds.py).
    """
    for pid in pids:
        for call in read_of_threads(pid, "syscall"):
            number, *arguments = call.split() or [""]
            if number in _CALLS_BY_NAME or (number in _CALLS_AT and int(arguments[0], 16) & _INT == _AT_FDCWD):
                return True
    return False


def has_callers(pids: Iterable[int], asking: socket.socket | None = None) -> bool:
    """Whether somebody waits for one of these processes to accept a call at a unix socket: CRIU cannot copy what the
    caller has said.  It may take long, or never happen.  `asking`: as `unix_sockets` has it.
    """
    return _has(pids, asking, _is_called)


def _is_called(one: UnixSocket) -> bool:
    return one.listens and one.waiting > 0


def _has(pids: Iterable[int], asking: socket.socket | None, is_wanted: Callable[[UnixSocket], bool]) -> bool:
    with contextlib.suppress(OSError):
        if links := {link for pid in pids for link in socket_links(pid)}:
            return any(is_wanted(one) and f"socket:[{one.inode}]" in links for one in unix_sockets(asking).values())
    return False


def _fault_under_way(pid: int) -> str:
    """A thread that has just used memory it may not use, as garbage collectors have it: CRIU cannot make it do calls
    before it has been told so.
    """
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{tid}/status", "rb") as status:
                if int(status.read().partition(b"\nSigPnd:")[2].split(None, 1)[0], 16) & _FAULTS:
                    return f"its thread {tid} is about to handle a fault"
    return ""
