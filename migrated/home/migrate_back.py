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
from migrated.home.dispatch import Dispatcher
from migrated.home.receive_memory import receive_memory
from migrated.home.return_plan import forked_on_host, plan_restore
from migrated.home.state import HomeState, HostSession, MoveReport, Progress
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.inplace.new_children import NewChildren
from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.sched_attributes import sync_attributes
from migrated.ptrace.process_state import BodyState, decode_state
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.link import LinkLost
from migrated.wire.messages import Capture, Captured, Finish
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CAPTURE_TIMEOUT_S = scaled(30.0)
OUTPUT_TIMEOUT_S = scaled(0.5)
"""How long to wait for slow readers of the body's output.  After that their pipes are enlarged, permanently."""


async def migrate_back(
    shim: HomeState, dispatcher: Dispatcher, memory: DeputyMemory, progress: Progress, *, with_new_children: bool
) -> MoveReport:
    """Restore the body into its deputy.  On success the process runs at home, and the state is HOME.

    `memory` holds what the rounds have sent.  `with_new_children`: proceed even if children forked on the host are
    still alive.  Raises NotInPlace or another MosixError, and the body then keeps running on its host.
    """
    session = shim.session
    assert session is not None
    began = time.monotonic()
    report = MoveReport(pid=shim.pid, origin=session.node, target=shim.spec.node)
    received = session.link.bytes_received
    shim.step(State.RETURNING)
    shim.pause()
    restore: TreeRestore | None = None
    sides: list[ReturnSide] = []
    new_children = NewChildren()
    try:
        await progress({"phase": "freeze"})
        back = await _capture(shim, session, dispatcher)
        for kind in shim.kinds:
            sides.append(kind.returning(back))
        _give_all_deputies(shim, back, sides, new_children if with_new_children else None)
        planned = plan_restore(shim, back, sides, new_children)
        if reasons := planned.plan():
            raise NotInPlace(shim.pid, reasons)
        restore = planned
        if not (await shim.relays.written(OUTPUT_TIMEOUT_S) or shim.relays.widen()):
            raise NotInPlace(shim.pid, ["a reader of its output does not read"])
        await progress({"phase": "copy"})
        await shim.at("home-captured")
        new_children.send(shim.remote_children.last_signals(), os.getpgid(shim.pid))
        restore.begin(memory.areas)
        await shim.at("home-refilling")
        deputies = shim.deputies | new_children.deputies
        streamed_bytes = await shim.cancellation.during(receive_memory(session, dispatcher, restore, memory, deputies))
        groups = {one.facts.pgid for one in shim.tree.all_processes} | set(new_children.groups.values())
        for side in sides:
            side.fill(restore, groups)
        await _commit(shim, back, sides, restore, new_children)
    except BaseException as failure:
        await _stay_away(shim, restore, new_children, dispatcher)
        if isinstance(failure, TimeoutError):
            raise MosixError(
                "timeout", f"The guest's node took too long; process {shim.pid} goes on there.", 5
            ) from None
        if isinstance(failure, InPlaceRestoreFailed):  # it can still come home as a local guest
            raise NotInPlace(shim.pid, [failure.why]) from failure
        raise
    finally:
        for side in sides:
            side.close()
    report.frozen_ms = report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = session.link.bytes_received - received + streamed_bytes
    report.fed, report.terminal = back.is_fed, back.terminal
    session.link.post(Finish())
    return report


async def _capture(shim: HomeState, session: HostSession, dispatcher: Dispatcher) -> Return:
    await shim.at("home-returning")
    for kind in shim.kinds:
        await kind.settle(None)
    session.link.post(Capture())
    captured = await dispatcher.answer(Captured, CAPTURE_TIMEOUT_S)
    return Return(session, captured, [_decoded(shim.pid, raw) for raw in (captured.state, *captured.members)])


async def _commit(
    shim: HomeState, back: Return, sides: list[ReturnSide], restore: TreeRestore, new_children: NewChildren
) -> None:
    await shim.at("home-refilled")
    shim.cancellation.check()
    shim.step(State.HOME)
    await shim.at("home-home")
    for side in sides:
        side.configure()
    for side in sides:
        side.requeue()
    restore.finish()
    new_children.close()
    if back.source.file_server is not None:
        back.source.file_server.kill()  # it holds open, and may have locked, the process's files
    for side in sides:
        side.finish()
    sync_attributes([*shim.pids, *new_children.deputies], back.captured.attributes, back.captured.processors)
    await shim.at("home-finished")


def _give_all_deputies(
    shim: HomeState, back: Return, sides: list[ReturnSide], new_children: NewChildren | None
) -> None:
    """Fork deputies for the children forked on the host.

    Raises NotInPlace first if the tree cannot be restored in place, or has such children and `new_children` is None.
    """
    born = forked_on_host(shim, back)
    reasons = [reason for side in sides for reason in side.reasons()]
    if born and new_children is None:
        reasons.insert(0, f"{len(born)} of its child processes were born away")
    if back.states[0].forked.would_multiply:
        reasons.append("its processes share memory since their fork, of which each would get a copy")
    if reasons:
        raise NotInPlace(shim.pid, reasons)
    if new_children is not None:
        new_children.create_deputies(born, back.states[0].kin, shim.deputies)


def _decoded(pid: int, raw: bytes) -> BodyState:
    try:
        return decode_state(raw)
    except (msgspec.MsgspecError, ValueError) as error:
        raise NotInPlace(pid, [f"its state is unreadable ({error})"]) from None


async def _stay_away(
    shim: HomeState, restore: TreeRestore | None, new_children: NewChildren, dispatcher: Dispatcher
) -> None:
    """Roll back a failed restore in place: make the process a deputy again, and resume the body."""
    if restore is not None:
        restore.abort()
    new_children.give_up()
    if shim.state is State.HOME:
        shim.record.state = State.RETURNING
    shim.settle(State.AWAY)
    with contextlib.suppress(LinkLost):
        await dispatcher.resume_guest()
    shim.resume()
