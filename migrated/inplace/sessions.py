"""Where each of a family stands: whose child it is, in which process group and session.

Read from the bodies, in the numbers that they see, which are home's.  A group or session that one of them has founded
while away is founded at home, too, when they come back in place.  Source: credentials(7).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Container, Iterable, Mapping

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.probe.maps import own_id, read_stat, read_status
from migrated.probe.status import EXIT_SIGNAL, is_stop_told
from migrated.ptrace.process_state import Kin
from migrated.ptrace.tracee import Tracee

_PARENT, _TERMINAL = 1, 4


def read_kin(pids: Iterable[int]) -> dict[int, Kin]:
    """Of these processes of this machine, which are frozen or have ended, by their own numbers."""
    found = {}
    for pid in pids:
        with contextlib.suppress(ProcessGone):  # it was killed, which whoever reads the rest of it finds out
            stat, status = read_stat(pid), read_status(pid)
            found[own_id(status, "NSpid")] = Kin(
                parent=own_id(read_status(int(stat[_PARENT])), "NSpid"),
                group=own_id(status, "NSpgid"),
                session=own_id(status, "NSsid"),
                has_terminal=stat[_TERMINAL] != "0",
                is_stop_told=is_stop_told(stat),
                exit_signal=int(stat[EXIT_SIGNAL]),
            )
    return found


def changed_places(kin: Mapping[int, Kin], pids: Iterable[int]) -> list[int]:
    """Those of the deputies `pids` whose bodies are in another group or session; the founders first.  The head counts
    only with one that the family has founded: its parent may have put it elsewhere.  Raises ProcessLookupError.
    """
    changed = [
        pid
        for pid in pids
        if (kin[pid].group != os.getpgid(pid) and (kin[pid].group in kin or kin[pid].parent in kin))
        or kin[pid].session == pid != os.getsid(pid)
    ]
    return sorted(changed, key=lambda pid: kin[pid].group != pid)


def place_reasons(pid: int, body: Kin) -> list[str]:
    """Why the deputy `pid` cannot take the place of its body; empty when it can.  Raises ProcessLookupError."""
    if body.session == os.getsid(pid) or (body.session == pid and not body.has_terminal):
        return []
    return [f"process {pid} is in a session that was begun while away"]


def parent_reasons(kin: Mapping[int, Kin], pids: Iterable[int], ending: Container[int]) -> list[str]:
    """Who of the deputies `pids` has another parent than its body, and would keep that when those `ending` have ended.
    Raises ProcessGone.
    """
    parents = {pid: int(read_stat(pid)[_PARENT]) for pid in pids if kin[pid].parent in kin}
    return [
        f"process {pid} was adopted while away"
        for pid, parent in parents.items()
        if parent != kin[pid].parent and parent not in ending
    ]


def take_place(deputy: Tracee, body: Kin) -> None:
    """Have a held deputy do that.  Raises OSError, ProcessGone."""
    if body.session != os.getsid(deputy.tid):
        deputy.call(Call.SETSID)
    elif body.group != os.getpgid(deputy.tid):
        deputy.call(Call.SETPGID, 0, body.group)
