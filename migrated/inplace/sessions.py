"""Read the parent, process group and session of each body, and reproduce them at home.

The IDs are those that the bodies see, which equal home's. A group or session created on the host is created at home too
during a restore in place. Source: credentials(7).
"""

import contextlib
import os
from collections.abc import Container, Iterable, Mapping

from migrated.core.errors import ProcessGone
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.x86 import Call
from migrated.probe.maps import own_id, read_stat, read_status
from migrated.probe.status import is_stop_told
from migrated.ptrace.process_state import ProcessRelations
from migrated.ptrace.scratch import call_with_path, scratch_in
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from omprotocol.reason import Reason

_TO_CONTROL = os.O_RDONLY | os.O_NONBLOCK


def read_relations(pids: Iterable[int]) -> dict[int, ProcessRelations]:
    """Read parent, group and session of local frozen or zombie processes, keyed by the PID that each sees."""
    found = {}
    for pid in pids:
        with contextlib.suppress(ProcessGone):  # it was killed, which the snapshot will notice
            stat, status = read_stat(pid), read_status(pid)
            found[own_id(status, "NSpid")] = ProcessRelations(
                parent=own_id(read_status(stat.ppid), "NSpid"),
                group=own_id(status, "NSpgid"),
                session=own_id(status, "NSsid"),
                has_terminal=stat.tty_nr != 0,
                is_stop_told=is_stop_told(stat),
                exit_signal=stat.exit_signal,
            )
    return found


def changed_groups(kin: Mapping[int, ProcessRelations], pids: Iterable[int]) -> list[int]:
    """Return the deputies in `pids` whose bodies are in another group or session, group leaders first.

    The root counts only if the tree itself created its group or session, since its parent at home may have moved it.
    Raises ProcessLookupError.
    """
    changed = [
        pid
        for pid in pids
        if (kin[pid].group != os.getpgid(pid) and (kin[pid].group in kin or kin[pid].parent in kin))
        or kin[pid].session == pid != os.getsid(pid)
    ]
    return sorted(changed, key=lambda pid: kin[pid].group != pid)


def session_reasons(pid: int, body: ProcessRelations) -> list[Reason]:
    """Return the reasons why the deputy `pid` cannot join its body's session; empty if it can.

    Raises ProcessLookupError.
    """
    if body.session == os.getsid(pid) or (body.session == pid and (body.new_terminal or not body.has_terminal)):
        return []
    return [WhyNotBack.NEW_SESSION(member=pid)]


def parent_reasons(kin: Mapping[int, ProcessRelations], pids: Iterable[int], ending: Container[int]) -> list[Reason]:
    """Return a reason for each deputy in `pids` whose parent differs from its body's.

    A deputy whose parent is in `ending` is exempt: it is reparented when that parent exits. Raises ProcessGone.
    """
    parents = {pid: read_stat(pid).ppid for pid in pids if kin[pid].parent in kin}
    return [
        WhyNotBack.ADOPTED(member=pid)
        for pid, parent in parents.items()
        if parent != kin[pid].parent and parent not in ending
    ]


def has_group(group: int) -> bool:
    """Whether this process group exists on this machine."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def join_group_or_session(deputy: Tracee, body: ProcessRelations) -> None:
    """Move a prepared deputy into its body's group, or its session and terminal. Raises OSError, ProcessGone."""
    if body.session != os.getsid(deputy.tid):
        deputy.call(Call.SETSID)
    elif body.group != os.getpgid(deputy.tid):
        deputy.call(Call.SETPGID, 0, body.group)
    if body.new_terminal and body.session == deputy.tid and not has_terminal(deputy.tid):
        # If that terminal is in use or gone, the process would not have got it at home either.
        with scratch_in(deputy) as scratch, contextlib.suppress(InjectedCallFailed):
            deputy.call(Call.CLOSE, call_with_path(deputy, scratch, Call.OPEN, body.new_terminal, _TO_CONTROL, 0))


def has_terminal(pid: int) -> bool:
    """Whether a process of this machine has a controlling terminal. Raises ProcessGone."""
    return read_stat(pid).tty_nr != 0
