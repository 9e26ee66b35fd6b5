"""Detects transient states, in which a frozen tree cannot be dumped but which end by themselves.  Only reads."""

import contextlib
import os
import signal
from collections.abc import Collection, Iterable

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.core.syscall_table import numbers_of
from migrated.criu.syscall_overrides import restricted_ids
from migrated.linux.procfs import status_field
from migrated.probe.fds import descriptor_limit_reason, high_descriptor_reason
from migrated.probe.relatives import exit_signal_reason, thread_reason
from migrated.probe.reserved_memory import reserved_reason
from migrated.probe.sockets.fds_in_flight import in_flight_reason
from migrated.probe.sockets.finished_connects import is_refused
from migrated.probe.sockets.state import CONNECT_IN_PROGRESS
from migrated.probe.status import confining_label, read_facts, stat_fields, syscalls_of_threads
from migrated.registry.table import RESOURCES
from omprotocol.reason import NO_REASON, Reason

COMPARING_TRIES = 10
"""How often a tree is briefly thawed because of `may_compare_files` or a signal handler.  Both can last for ever."""
_CALLS_BY_NAME = frozenset({2, 4, 6})
"""open, stat and lstat of x86-64."""
_CALLS_AT = frozenset(numbers_of("openat newfstatat statx"))
_INT = 0xFFFF_FFFF
_AT_FDCWD = -100 & _INT
_STATUS_MAX = 127
_FAULTS = sum(
    1 << (signo - 1) for signo in (signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP)
)


def transient_reason(pids: Iterable[int]) -> Reason:
    """The transient state that prevents a dump now; empty if there is none.  `pids` includes the zombies."""
    living = []
    for pid in pids:
        with contextlib.suppress(ProcessGone, IndexError):
            fields = stat_fields(pid)
            if fields.state == "Z":
                continue
            if reason := _fault_under_way(pid):
                return reason
            if is_refused(pid):
                return CONNECT_IN_PROGRESS
            living.append(pid)
    return in_flight_reason(living)


def is_unsettled(pids: Iterable[int]) -> bool:
    """Whether a kind of resource would rather have these processes frozen a moment later."""
    tree = set(pids)
    return any(resource.check(tree).is_unsettled() for resource in RESOURCES)


def zombie_status_reason(pids: Iterable[int]) -> Reason:
    """Like `transient_reason`, for a tree with its own seccomp filters: finds a zombie with an exit status above 127.

    CRIU's system calls are not intercepted when it restores such a tree, so that status could not be restored (see
    `migrated.images.zombie_status`).
    """
    for pid in pids:
        with contextlib.suppress(ProcessGone, IndexError):
            fields = stat_fields(pid)
            if fields.state == "Z" and (status := fields.exit_code >> 8) > _STATUS_MAX:
                return Why.UNREAPED_STATUS(status=status, member=pid)
    return NO_REASON


def acquired_reason(pids: Collection[int], own_session: int) -> Reason:
    """A reason to stay that the tree has acquired on its host and that would have kept it at home; empty if none.

    `own_session` is the root's session ID.
    """
    checks = [resource.check(set(pids)) for resource in RESOURCES]
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            facts = read_facts(pid)
            if facts.tracer_pid:
                return Why.TRACED_AWAY(name=facts.comm)
            if facts.state != "Z" and (label := confining_label(pid)):
                return Why.SECURITY_LABEL(label=label)
            if facts.state == "Z" and facts.threads > 1:
                return Why.NAMED_MAIN_THREAD_ENDED(name=facts.comm)
            if reason := thread_reason(pid):
                return reason
            if facts.tty_device and facts.sid not in (pid, own_session):
                return Why.SESSION_TERMINAL()
            if _has_own_filter(pid):
                return Why.SECCOMP()
            if reason := descriptor_limit_reason(pid) or listed(
                [why for one in checks for why in one.acquired_reasons(pid)]
            ):
                return reason
            if reason := high_descriptor_reason(pid):
                return reason
            if facts.ppid in pids and (reason := exit_signal_reason(pid)):
                return reason
    return reserved_reason(pids)


def _has_own_filter(pid: int) -> bool:
    """CRIU cannot restore such a filter on top of a jail's, so on the next host no call would be intercepted."""
    return restricted_ids([pid]) is not None


def may_compare_files(pids: Iterable[int]) -> bool:
    """Whether one of the frozen processes is in an open or stat call by path.

    `cp` and others check that stat and open found the same file, and a move between the two changes its device number.
    A process frozen between the calls is not detected, which is rare for one that makes them constantly.  Lookups
    relative to a directory descriptor are ignored: they belong to a tree walk, which keeps seeing the numbers it knows.
    """
    for pid in pids:
        for _, call in syscalls_of_threads(pid):
            if call.number in _CALLS_BY_NAME or (call.number in _CALLS_AT and call.arguments[0] & _INT == _AT_FDCWD):
                return True
    return False


def _fault_under_way(pid: int) -> Reason:
    """A reason to wait if a thread has a fault signal pending, as is common with garbage collectors.

    CRIU cannot inject system calls into the thread until the signal is delivered.
    """
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):
                if int(status_field(f"{pid}/task/{tid}", "SigPnd"), 16) & _FAULTS:
                    return Why.FAULT_PENDING(tid=tid)
    return NO_REASON
