"""A deputy for a child that was born away, so that its family can come home in place.

The deputy of its parent forks it, with the child's own PID: it is what the child would have left behind, had it been
born just before the family left.  It ends with that parent until it is refilled, so none is left over when we die.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time

import msgspec

from migrated.core.errors import RefillFailed
from migrated.core.x86 import Call
from migrated.deputy.create import START_TICKS, Hollow, open_channel, run_as_deputy
from migrated.deputy.remote_calls import order, reap_child
from migrated.inplace.reserve_pids import hurried
from migrated.inplace.restore_threads import next_id
from migrated.inplace.sessions import place_reasons, take_place
from migrated.linux.poll import readable
from migrated.probe.maps import read_stat
from migrated.ptrace.fd_state import read_open_files
from migrated.ptrace.process_state import Kin
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

WITH_STATE = frozenset({"file", "directory", "anonymous"})
"""Kinds of descriptors that it does not inherit: which of them are its parent's only the bodies can tell."""
_CLONE_PTRACE, _PR_SET_PDEATHSIG = 0x2000, 1
_NUMBER_TIMEOUT_S, _PAUSE_S = 0.3, 0.005
"""Others make processes too: whoever gets the wanted number first is mostly short-lived."""
_END_TIMEOUT_S = scaled(10.0)


def bear(parent: Hollow, pid: int, body: Kin) -> Hollow:
    """The new deputy, running; `body`: where its body stands.  Blocks for some ms.

    Raises RefillFailed, ProcessGone, OSError, TimeoutError; there is none then.
    """
    child = _fork(parent, pid, body.exit_signal)
    try:
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, parent.pid))  # the hurry has reset it
        child.prepare(parent.site)
        child.call(Call.PRCTL, _PR_SET_PDEATHSIG, signal.SIGKILL)
        for entry in read_open_files(pid):
            if entry.kind in WITH_STATE or entry.fd in parent.own_fds:
                child.call(Call.CLOSE, entry.fd)
        deputy_fd, shim_fd, signal_fd = open_channel(child, parent.stack, contextlib.ExitStack())
        if reasons := place_reasons(pid, body):
            raise RefillFailed(pid, reasons[0])
        if body.group == pid or _has_group(body.group):  # else its founder is yet to do that
            take_place(child, body)
        record = msgspec.structs.replace(
            parent,
            pid=pid,
            deputy_fd=deputy_fd,
            shim_fd=shim_fd,
            signal_fd=signal_fd,
            threads=[],
            pending=[],
            pending_codes=[],
            start_ticks=int(read_stat(pid)[START_TICKS]),
        )
        run_as_deputy([child], record)
    except BaseException:
        _end_held(parent, child)
        raise
    return record


def end(parent: Hollow, child: Hollow, pidfd: int) -> None:
    """It is not needed after all: end it, unnoticed by its parent, who is a deputy.  Blocks for a moment."""
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(pidfd, signal.SIGKILL)
    readable([pidfd], _END_TIMEOUT_S)
    reap_child(parent.pid, parent, child.pid)


def _fork(parent: Hollow, pid: int, exit_signal: int) -> Tracee:
    def fork(deputy: Tracee) -> Tracee:
        deputy.die_with_us()  # and so does the child, which has no code to run yet
        with hurried(deputy.tid), next_id(pid):
            return deputy.clone(_CLONE_PTRACE | exit_signal & 0xFF)

    deadline = time.monotonic() + _NUMBER_TIMEOUT_S
    while time.monotonic() < deadline:
        if os.path.exists(f"/proc/{pid}"):
            time.sleep(_PAUSE_S)
            continue
        child = order(parent.pid, parent, fork)
        if child.tid == pid:
            return child
        _end_held(parent, child)
    raise RefillFailed(pid, f"process id {pid} is taken at home")


def _end_held(parent: Hollow, child: Tracee) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(child.tid, signal.SIGKILL)
    child.detach()
    reap_child(parent.pid, parent, child.tid)


def _has_group(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True
