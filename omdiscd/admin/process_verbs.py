"""Verbs for clients without local access to processes: list, renice, signal, and send a guest away.

The daemon acts with its own privileges, so this module checks permissions. A process belongs to a user only if all its
uids are that user's, which excludes setuid programs.
"""

import os
import signal
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import MoveTarget
from omdiscd.admin.processes import ProcessSettings
from omdiscd.admin.verbs import whole
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin_process import ProcessIdentity
from omprotocol import linux_calls
from omprotocol.errors import EXIT_FAILED, EXIT_REFUSED, EXIT_USAGE, MosixError
from omprotocol.process_page import Wanted, page_of
from omprotocol.process_rows import FIRST_ORDINARY_UID, ProcessLook, ProcessRow, as_plain

MAX_TOLD = 600
"""Rows per answer. The answer must fit in one frame between nodes even if every command has the maximum length."""
MAX_FILTER = 200
SIGNALS = {name: getattr(signal, name) for name in ("SIGTERM", "SIGKILL", "SIGSTOP", "SIGCONT", "SIGHUP", "SIGINT")}


class ProcessVerbs:
    """The verbs process.table, process.renice, process.signal and guest.send."""

    def __init__(self, processes: ProcessSettings, send_guest: Callable[[int, MoveTarget], None]) -> None:
        self._processes = processes
        self._send_guest = send_guest
        self._sampler = ProcessLook()

    def register(self, verbs: Registry) -> None:
        """Add the verbs."""
        verbs.add("process.table", self._table, "anyone")
        verbs.add("process.renice", self._renice, "owner")
        verbs.add("process.signal", self._signal, "owner")
        verbs.add("guest.send", self._send, "owner")

    async def _table(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """The first `count` matching processes in order, or only `pid`; also the totals and the list of users."""
        to_survey = {whole(args, "pid")} if "pid" in args else None
        listed = await self._processes.listing(args.get("cantmove") is True, to_survey=to_survey)
        places = {row["pid"]: row for row in listed}
        viewer = Caller(caller.uid, caller.gid, caller.pid, is_admin=caller.is_admin)  # without its connection
        self._sampler, answer = await self._processes.read(partial(_read_table, self._sampler, places, viewer, args))
        return answer

    async def _renice(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid, nice = check_steering(caller, args), whole(args, "value")
        if not -20 <= nice <= 19:
            raise MosixError("improper-value", "A nice value must be between -20 and 19.", EXIT_USAGE)
        try:
            if nice < os.getpriority(os.PRIO_PROCESS, pid) and not caller.is_admin:
                message = f"Process {pid}: only an administrator may lower a nice value."
                raise MosixError("permission", message, EXIT_REFUSED)
            os.setpriority(os.PRIO_PROCESS, pid, nice)
        except OSError as error:
            raise _kernel_refused(pid, f"nice value {nice}", error) from None
        return {"pid": pid, "nice": nice}

    async def _signal(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        name = str(args.get("name"))
        if name not in SIGNALS:
            raise MosixError("improper-value", f"One of {', '.join(SIGNALS)} is expected.", EXIT_USAGE)
        pid = whole(args, "pid")
        try:
            fd = linux_calls.pidfd_open(pid)
            try:
                # Check with the pidfd open, so that the signal cannot reach a process that reuses the PID.
                check_steering(caller, args)
                linux_calls.pidfd_send_signal(fd, SIGNALS[name])
            finally:
                os.close(fd)
        except (OSError, OverflowError) as error:
            raise _kernel_refused(pid, name, error) from None
        return {"pid": pid, "signal": name}

    async def _send(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """Start sending a guest `home` or to the best node (`balance`); returns without waiting."""
        pid, to = check_steering(caller, args), args.get("to")
        if to != "home" and to != "balance":
            raise MosixError("improper-value", "A guest can only be sent to 'home' or 'balance'.", EXIT_USAGE)
        self._send_guest(pid, to)
        return {"pid": pid, "to": to}


def check_steering(caller: Caller, args: dict[str, Any]) -> int:
    """Return the `pid` argument if that process has the start time `start` and the caller may control it.

    Raises MosixError `no-such-process` or `permission`.
    """
    pid, start = whole(args, "pid"), whole(args, "start")
    if process_facts.read_stat(pid).identity != ProcessIdentity(pid, start):
        raise process_facts.no_such_process(pid)
    why_not = _why_not(caller, process_facts.all_owners(pid))
    if why_not:
        raise MosixError("permission", f"Permission denied: process {pid} {why_not}.", EXIT_REFUSED)
    return pid


def _why_not(caller: Caller, owners: frozenset[int]) -> str:
    if caller.uid == 0 or owners == {caller.uid}:
        return ""
    if not caller.is_admin:
        return "belongs to another user"
    return "belongs to the system: only root on its own node may control it" if min(owners) < FIRST_ORDINARY_UID else ""


def _read_table(
    sampler: ProcessLook, places: dict[int, dict[str, Any]], caller: Caller, args: dict[str, Any]
) -> tuple[ProcessLook, dict[str, Any]]:
    """In a reader: the sampler with its new CPU times, and the answer to `process.table`."""
    rows = [_as_seen_by(caller, row, args.get("guests") == "only") for row in sampler.rows(places, places)]
    if "pid" in args:
        page = [row for row in rows if row.pid == whole(args, "pid")]
        total = len(page)
    else:
        page, total = page_of(rows, _wanted(args))
    return sampler, {
        "rows": [as_plain(row) for row in page],
        "total": total,
        "all": len(rows),
        "away": sum(1 for row in rows if row.node),
        "users": sorted({row.user for row in rows})[:MAX_TOLD],
    }


def _wanted(args: dict[str, Any]) -> Wanted:
    node = None if args.get("node") is None else whole(args, "node")
    guests = args.get("guests")
    return Wanted(
        sort=str(args.get("sort", "cpu")),
        descending=args.get("down") is not False,
        user=str(args.get("user", "")),
        text=str(args.get("text", ""))[:MAX_FILTER],
        node=node,
        guests=guests if guests in ("none", "only") else "too",
        active_only=args.get("active_only") is True,
        count=max(1, min(MAX_TOLD, whole(args, "count", MAX_TOLD))),
    )


def _as_seen_by(caller: Caller, row: ProcessRow, is_for_sending: bool) -> ProcessRow:
    """Restrict a row to what the caller may see and do.

    Arguments may hold secrets, so other users can see and search only the program's name. A guest is controlled from
    its home node, but may be sent away from here.
    """
    why_not = f"is a guest: steer it at its home, node {row.guest}" if row.guest and not is_for_sending else ""
    why_not = why_not or _why_not(caller, frozenset({row.uid}))
    if not why_not:
        return row
    return replace(row, why_not=f"It {why_not}.", command=row.command if caller.may_act_for(row.uid) else row.name)


def _kernel_refused(pid: int, what: str, error: Exception) -> MosixError:
    if isinstance(error, ProcessLookupError | OverflowError):
        return process_facts.no_such_process(pid)
    why = error.strerror if isinstance(error, OSError) else str(error)
    return MosixError("failed", f"Process {pid}: {what} refused: {why}.", EXIT_FAILED)
