"""Create a deputy for a child that is forked on the host.

Normally the parent's deputy forks it just before the child exists.  It holds no descriptors until the tree returns.

A child that has none by then, such as a placed compiler's, gets one with its PID during the restore in place.  Until
that is restored it dies with its parent, so none is left behind if the shim dies.
"""

import contextlib
import os
import signal

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy, start_copy_of_deputy
from migrated.deputy.inject_fd import inject_descriptor_at
from migrated.deputy.remote_calls import close_descriptors, reap_child, run_in_deputy
from migrated.inplace.restore_threads import clone_with_id
from migrated.inplace.sessions import has_group, join_group_or_session, session_reasons
from migrated.linux.poll import readable
from migrated.linux.syscalls import PR_SET_PDEATHSIG, copy_descriptor
from migrated.ptrace.fd_state import ALL_NUMBERS, read_open_files
from migrated.ptrace.process_state import ProcessRelations
from migrated.ptrace.tracee import Tracee
from omprotocol import linux_calls
from omprotocol.timeouts import scaled

UNINHERITED_KINDS = frozenset({"file", "directory", "anonymous"})
"""Kinds of descriptor that a new deputy closes: only the bodies show which of them it shares with its parent."""
ANY_PID = 0
_CLONE_PTRACE = 0x2000
_LAST_FD = 0xFFFF_FFFF
_PID_TIMEOUT_S = 0.3
"""How long to wait for the end of another process that has the PID."""
_END_TIMEOUT_S = scaled(10.0)


def fork_empty_deputy(parent: Deputy) -> Deputy:
    """Fork a deputy with a new PID and no descriptors but its own.  Blocks and raises like `fork_child_deputy`."""
    child = _fork(parent, ANY_PID, signal.SIGCHLD)
    try:
        child.prepare(parent.site)
        child.call(Call.CLOSE_RANGE, 0, _LAST_FD, 0)
        return start_copy_of_deputy(child, parent)
    except BaseException:
        _kill_traced(parent, child)
        raise


def fill_empty_deputy(deputy: Deputy, parent: Deputy, body: ProcessRelations) -> None:
    """Give it what `fork_child_deputy` would inherit from `parent` now.  Raises ProcessGone, OSError, TimeoutError."""

    def fill(child: Tracee) -> None:
        for entry in read_open_files(parent.pid, without_details=ALL_NUMBERS):
            if entry.kind not in UNINHERITED_KINDS and entry.fd not in parent.own_fds | deputy.own_fds:
                with contextlib.ExitStack() as copies:
                    copies.callback(os.close, fd := copy_descriptor(parent.pid, entry.fd))
                    inject_descriptor_at(child, deputy.pid, deputy, fd, {entry.fd: entry.flags & os.O_CLOEXEC})
        if body.session == deputy.pid:
            join_group_or_session(child, body)  # for its terminal

    run_in_deputy(deputy.pid, deputy, fill)


def empty_again(deputy: Deputy) -> None:
    """Undo `fill_empty_deputy`.  Never raises."""
    with contextlib.suppress(OSError):  # it has ended
        close_descriptors(deputy.pid, deputy, map(int, os.listdir(f"/proc/{deputy.pid}/fd")))


def fork_child_deputy(parent: Deputy, pid: int, body: ProcessRelations) -> Deputy:
    """Fork a deputy with PID `pid`, or ANY_PID, from the deputy `parent`, start it and return its record.

    `body`: the group, session and exit signal of the child on the host. Blocks for a few milliseconds. Raises
    InPlaceRestoreFailed, ProcessGone, OSError or TimeoutError, and then leaves no new process behind.
    """
    child = _fork(parent, pid, body.exit_signal)
    pid = child.tid
    try:
        child.prepare(parent.site)
        child.call(Call.PRCTL, PR_SET_PDEATHSIG, signal.SIGKILL)
        for entry in read_open_files(pid, without_details=ALL_NUMBERS):
            if entry.kind in UNINHERITED_KINDS or entry.fd in parent.own_fds:
                child.call(Call.CLOSE, entry.fd)
        if reasons := session_reasons(pid, body):
            raise InPlaceRestoreFailed(pid, reasons[0])
        if body.group == pid or has_group(body.group):  # else the group's leader has yet to create it
            join_group_or_session(child, body)
        return start_copy_of_deputy(child, parent)
    except BaseException:
        _kill_traced(parent, child)
        raise


def outlive_parent(child: Tracee) -> None:
    """Let a new deputy, which is prepared, survive its parent. Raises OSError, ProcessGone."""
    child.call(Call.PRCTL, PR_SET_PDEATHSIG, 0)


def kill_child_deputy(parent: Deputy, child: Deputy, pidfd: int) -> None:
    """Kill a new deputy that is no longer needed, and make its parent deputy reap it. Blocks briefly."""
    with contextlib.suppress(ProcessLookupError):
        linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
    readable([pidfd], _END_TIMEOUT_S)
    reap_child(parent.pid, parent, child.pid)


def _fork(parent: Deputy, pid: int, exit_signal: int) -> Tracee:
    flags = _CLONE_PTRACE | exit_signal & 0xFF

    def fork(deputy: Tracee) -> Tracee | None:
        deputy.die_with_us()  # inherited by the child, which has no code to run yet
        if pid == ANY_PID:
            return deputy.clone(flags)
        return clone_with_id(deputy, flags, pid, deputy.discard_child, _PID_TIMEOUT_S)

    if (child := run_in_deputy(parent.pid, parent, fork)) is None:
        raise InPlaceRestoreFailed(pid, f"process id {pid} is taken at home")
    return child


def _kill_traced(parent: Deputy, child: Tracee) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(child.tid, signal.SIGKILL)
    child.detach()
    reap_child(parent.pid, parent, child.tid)
