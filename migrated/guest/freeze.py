"""Freezes a guest's tree at a moment when it can move."""

import asyncio
import contextlib

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.criu.syscall_overrides import restricted_ids
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.interface import TreeJail
from migrated.linux.clock import now
from migrated.probe.relatives import waits_in_vfork
from migrated.probe.status import children_or_empty, descendants, read_comm
from migrated.probe.timed_waits import Wait, read_waits, write_time_left
from migrated.ptrace.short_transfers import finish_transfers, thaw_and_resume
from migrated.ptrace.vforks import undo_vforks
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Severity
from migrated.survey.retry import SETTLING_S
from migrated.survey.signal_frames import handler_reason, is_in_handler
from migrated.survey.transient_states import (
    COMPARING_TRIES,
    may_compare_files,
    transient_reason,
    zombie_status_reason,
)
from omprotocol.timeouts import scaled

FREEZE_TIMEOUT_S = scaled(10.0)
_TRIES, _PAUSE_S, _POLL_S = 100, 0.01, 0.001
_SETTLE_TRIES, _CAPTURE_TRIES, _VFORK_TRIES = 20, 5, 5
_BUSY_VFORK_TRIES = 25
"""A child of vfork that does not wait is given so many tries to reach its execve, and so to keep its PID."""


async def freeze_for_dump(guest: GuestState, calls: GuestCalls) -> tuple[list[Wait], str]:
    """Like `freeze_settled`, but also avoid transient states and the obstacles that the resource kinds report.

    What is merely unsettled gets up to SETTLING_S.  Also returns why the tree cannot be dumped at all, or "".
    """
    loop, jail = asyncio.get_running_loop(), guest.jail
    soon_s = loop.time() + SETTLING_S
    for _ in range(_TRIES):
        waits = await freeze_settled(guest, calls)
        tree_pids = jail.pids()
        why = _transient_reason(tree_pids) or handler_reason(tree_pids, converts_registers=guest.converts_registers)
        if not why:
            found = await guest.obstacles(tree_pids, for_dump=True)
            why = found.get(Severity.TRANSIENT) or (found.get(Severity.UNSETTLED, "") if loop.time() < soon_s else "")
            if not why:
                return waits, found.get(Severity.LASTING, "")
        thaw_and_resume(tree_pids, jail, waits)
        await _until_settled(guest, tree_pids)
    raise Stays(why)


async def freeze_for_capture(guest: GuestState, calls: GuestCalls, *, with_orphans: bool) -> list[Wait]:
    """Like `freeze_settled`, but try a few times more while a resource kind is unsettled."""
    jail = guest.jail
    waits = await freeze_settled(guest, calls, with_orphans=with_orphans)
    for _ in range(_CAPTURE_TRIES):
        if calls.recalls.should_stay_frozen or not await guest.obstacles(jail.pids(), for_dump=False):
            break
        thaw_and_resume(jail.pids(), jail, waits)
        await _until_settled(guest, jail.pids())
        waits = await freeze_settled(guest, calls, with_orphans=with_orphans)
    return waits


def _transient_reason(tree_pids: list[int]) -> str:
    with_zombies = [*tree_pids, *(child for pid in tree_pids for child in children_or_empty(pid))]
    return transient_reason(with_zombies) or (zombie_status_reason(with_zombies) if restricted_ids(tree_pids) else "")


async def _until_settled(guest: GuestState, tree_pids: list[int]) -> None:
    """Let the tree run until no resource kind is unsettled, but only for some milliseconds."""
    for _ in range(_SETTLE_TRIES):
        await asyncio.sleep(_POLL_S)
        if not await guest.obstacles(tree_pids, for_dump=False):
            return


async def freeze_settled(guest: GuestState, calls: GuestCalls, *, with_orphans: bool = False) -> list[Wait]:
    """Freeze the tree at a moment when it can move, and return the timed waits that this interrupted.

    It cannot move during a vfork, whose parent cannot be stopped.  For a recall, a vfork that lasts is undone.  Only a
    restore in place can be made `with_orphans`; a dump would leave them behind.  Intercepted system calls are answered
    first.
    Raises Stays, MosixError, TimeoutError.
    """
    jail, body = guest.jail, guest.body
    for attempt in range(_TRIES):
        # Check before freezing too, since the obstacle may last long.
        why = _why_not_now(jail.pids(), body, with_orphans=with_orphans)
        is_lasting_vfork = why == Why.CHILD_IN_VFORK() and attempt % _VFORK_TRIES == _VFORK_TRIES - 1
        undoes = is_lasting_vfork and calls.recalls.is_recalled
        if undoes or not why:
            waits = read_waits(jail.pids())
            await freeze_jail(jail, calls)
            waits = write_time_left(waits)
            if undoes:
                await _undo_vforks(guest, calls, waits, only_waiting=attempt < _BUSY_VFORK_TRIES)
                left = jail.pids()
                waits = [wait for wait in waits if wait.pid in left]
            why = _why_not_now(jail.pids(), body, with_orphans=with_orphans)
            may_wait = attempt < COMPARING_TRIES and not calls.recalls.should_stay_frozen
            if not (why or may_wait or calls.recalls.is_recalled):
                why = handler_reason(jail.pids(), converts_registers=guest.converts_registers)
            if not why and not (may_wait and _has_better_moment(jail.pids(), calls)):
                if finish_transfers(sorted(jail.pids(), key=lambda pid: pid != body), jail):
                    await freeze_jail(jail, calls)
                return waits
            thaw_and_resume(jail.pids(), jail, waits)
        await (calls.serve_for(_PAUSE_S) if why else asyncio.sleep(_POLL_S))
    raise Stays(why)


def _has_better_moment(tree_pids: list[int], calls: GuestCalls) -> bool:
    return (not calls.recalls.is_asking_in_mount and may_compare_files(tree_pids)) or is_in_handler(tree_pids)


async def _undo_vforks(guest: GuestState, calls: GuestCalls, waits: list[Wait], *, only_waiting: bool) -> None:
    """The tree is frozen before and after this, unless it raises."""
    jail = guest.jail
    guest.link.pause_sync_points(is_paused=True)  # this loop waits for a killed child, which may close a locked file
    try:
        undo_vforks(sorted(jail.pids(), key=lambda pid: pid != guest.body), jail, waits, only_waiting=only_waiting)
    except BaseException:
        thaw_and_resume(jail.pids(), jail, waits)
        raise
    finally:
        guest.link.pause_sync_points(is_paused=False)
    await freeze_jail(jail, calls)


def _why_not_now(tree_pids: list[int], body: int, *, with_orphans: bool) -> str:
    """Why these processes cannot move at this moment; empty if they can."""
    if any(map(waits_in_vfork, tree_pids)):
        return Why.CHILD_IN_VFORK()
    if with_orphans:
        return ""
    try:
        left = set(tree_pids) - {body, *descendants(body)}
    except ProcessGone:  # the root has just ended
        if not (left := set(tree_pids) - {body}):
            return Why.ALL_ENDED()
    names = set()
    for pid in left:
        with contextlib.suppress(OSError):  # it has ended
            names.add(read_comm(pid).decode(errors="replace").strip())
    return Why.ORPHANS(names=", ".join(sorted(names))) if names else ""


async def freeze_jail(jail: TreeJail, calls: GuestCalls) -> None:
    """Freeze the tree, whatever it is doing.  Raises TimeoutError, and it is then thawed."""
    began = now()
    jail.hold()
    try:
        while not jail.is_frozen:
            if now() > began + FREEZE_TIMEOUT_S:
                raise TimeoutError("one of its threads is blocked in the kernel, and does not come to a standstill")
            calls.recalls.hasten_freeze(now() - began)
            await asyncio.sleep(_POLL_S)
    except BaseException:
        jail.thaw()
        raise
