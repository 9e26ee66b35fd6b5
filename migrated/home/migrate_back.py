"""Migrate back, at home: write the body's memory and state into the deputy, which becomes the process again.

The whole tree returns together.  The body stays stopped on its host until the restore is complete.  Only then is HOME
journaled, the process released and the body killed.  After an earlier failure the process becomes a deputy again, and
the body resumes on its host in the same epoch.  The commit is never in doubt, since the node that decides is also the
one that will run the process.
"""

from __future__ import annotations

import contextlib
import os
import time

import msgspec

from migrated.core.commit_states import State
from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.reasons.returning import WhyNotBack
from migrated.home.dispatch import HomeDispatcher
from migrated.home.kind_contexts import KindContexts
from migrated.home.receive_memory import receive_memory
from migrated.home.return_plan import forked_on_host, plan_restore
from migrated.home.state import HomeState, HostSession
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.inplace.new_children import NewChildren
from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.sched_attributes import sync_attributes
from migrated.ptrace.process_state import BodyState, decode_state
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.link import LinkLost
from migrated.wire.messages import Capture, Captured, Finish
from migrated.wire.requests import MoveProgress, MoveReport, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CAPTURE_TIMEOUT_S = scaled(30.0)
OUTPUT_TIMEOUT_S = scaled(0.5)
"""How long to wait for slow readers of the body's output.  After that their pipes are enlarged, permanently."""


async def migrate_back(
    home: HomeState,
    dispatcher: HomeDispatcher,
    memory: DeputyMemory,
    progress: ReportProgress,
    *,
    with_new_children: bool,
) -> MoveReport:
    """Restore the body into its deputy.  On success the process runs at home, and the state is HOME.

    `memory` holds what the rounds have sent.  `with_new_children`: proceed even if children forked on the host are
    still alive.  Raises NotInPlace or another MosixError, and the body then keeps running on its host.
    """
    session = home.session
    assert session is not None
    began = time.monotonic()
    report = MoveReport(pid=home.pid, origin=session.node, target=home.spec.node)
    received = session.link.bytes_received
    home.step(State.RETURNING)
    home.relays.pause_input()
    restore: TreeRestore | None = None
    returning = KindContexts()
    new_children = NewChildren()
    try:
        await progress(MoveProgress("freeze"))
        back = await _capture(home, session, dispatcher)
        sides = returning.enter(kind.returning(back) for kind in home.kinds)
        _give_all_deputies(home, back, new_children if with_new_children else None)
        planned = plan_restore(home, back, sides, new_children)
        if reasons := planned.plan():
            raise NotInPlace(home.pid, reasons)
        restore = planned
        if not (await home.relays.written(OUTPUT_TIMEOUT_S) or home.relays.widen()):
            raise NotInPlace(home.pid, [WhyNotBack.OUTPUT_UNREAD()])
        await progress(MoveProgress("copy"))
        await home.at("home-captured")
        new_children.send(home.remote_children.last_signals(), os.getpgid(home.pid))
        restore.begin(memory.areas)
        await home.at("home-refilling")
        deputies = home.deputies | new_children.deputies
        streamed_bytes = await home.cancellation.during(receive_memory(session, dispatcher, restore, memory, deputies))
        groups = {one.facts.pgid for one in home.tree.all_processes} | set(new_children.groups.values())
        for side in sides:
            side.fill(restore, groups)
        await _commit(home, back, sides, restore, new_children)
        if session.file_server is not None:
            session.file_server.kill()  # it holds open, and may have locked, the process's files
        returning.close()
        sync_attributes([*home.pids, *new_children.deputies], back.captured.attributes, back.captured.processors)
        await home.at("home-finished")
    except BaseException as failure:
        await _stay_away(home, restore, new_children, dispatcher)
        if isinstance(failure, TimeoutError):
            raise MosixError(
                "timeout", f"The guest's node took too long; process {home.pid} goes on there.", 5
            ) from None
        if isinstance(failure, InPlaceRestoreFailed):  # it can still come home as a local guest
            raise NotInPlace(home.pid, [WhyNotBack.RESTORE_FAILED(error=failure.why)]) from failure
        raise
    finally:
        returning.close()
    report.frozen_ms = report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = session.link.bytes_received - received + streamed_bytes
    report.fed, report.terminal = back.needs_shim, home.job_control.device
    session.link.post(Finish())
    return report


async def _capture(home: HomeState, session: HostSession, dispatcher: HomeDispatcher) -> Return:
    await home.at("home-returning")
    await home.before_freeze(session, is_dumped=False)
    session.link.post(Capture())
    captured = await dispatcher.answer(Captured, CAPTURE_TIMEOUT_S)
    return Return(session, captured, [_decoded(home.pid, raw) for raw in (captured.state, *captured.members)])


async def _commit(
    home: HomeState, back: Return, sides: list[ReturnSide], restore: TreeRestore, new_children: NewChildren
) -> None:
    await home.at("home-refilled")
    home.cancellation.check()
    home.step(State.HOME)
    await home.at("home-home")
    for side in sides:
        side.configure()
    for side in sides:
        side.requeue()
    restore.finish()
    new_children.close()
    back.is_home = True


def _give_all_deputies(home: HomeState, back: Return, new_children: NewChildren | None) -> None:
    """Fork deputies for the children forked on the host.

    Raises NotInPlace first if the tree cannot be restored in place, or has such children and `new_children` is None.
    """
    born = forked_on_host(home, back)
    reasons = list(back.reasons)
    if born and new_children is None:
        reasons.insert(0, WhyNotBack.FORKED_AWAY(count=len(born)))
    if back.states[0].forked.would_multiply and home.can_be_local_guest:
        reasons.append(WhyNotBack.FORKED_MEMORY_AWAY())
    if reasons:
        raise NotInPlace(home.pid, reasons)
    if new_children is not None:
        new_children.create_deputies(born, back.states[0].kin, home.deputies)


def _decoded(pid: int, raw: bytes) -> BodyState:
    try:
        return decode_state(raw)
    except (msgspec.MsgspecError, ValueError) as error:
        raise NotInPlace(pid, [WhyNotBack.UNREADABLE_STATE(error=str(error))]) from None


async def _stay_away(
    home: HomeState, restore: TreeRestore | None, new_children: NewChildren, dispatcher: HomeDispatcher
) -> None:
    """Roll back a failed restore in place: make the process a deputy again, and resume the body."""
    if restore is not None:
        restore.abort()
    new_children.give_up()
    if home.state is State.HOME:
        home.record.state = State.RETURNING
    home.settle(State.AWAY)
    with contextlib.suppress(LinkLost):
        await dispatcher.resume_guest()
    home.resume()
