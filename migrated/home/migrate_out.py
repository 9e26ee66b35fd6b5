"""The first move of a process away from home: freeze, dump, restore to the gate, commit, go, hollow.

Its descendants go with it, under the same decision: all of them live there afterwards, or none does.
Every failure before COMMIT thaws the original, which goes on as if nothing had been asked.  After COMMIT the
original stays frozen until the guest's node has said that the copy runs; if that word never comes, the epoch is
closed first (no effect of the copy can reach home any more) and the guest's node is asked what became of it.
Source: the commit protocol in docs/ARCHITECTURE.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import Awaitable, Callable
from typing import Any

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.lease import certain_after_s
from migrated.criu.dump import local_helper
from migrated.criu.prefork import PreforkedHelper
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import make_deputies
from migrated.deputy.pending_signals import PendingFilter
from migrated.deputy.process_lock import ProcessLocked
from migrated.home.descendants import Descendants
from migrated.home.dispatch import Dispatcher
from migrated.home.dump import Dump, dumping
from migrated.home.jail_request import preparation
from migrated.home.outcome_query import ask_fate
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_session, open_session, while_served
from migrated.home.reservation import Booking, as_told, book, can_be_streamed
from migrated.home.send_memory import carried, certain
from migrated.home.state import Destination, HomeState, HostSession, MoveReport
from migrated.home.stopped_tasks import after_hollowing, stop_reasons, stopped_of
from migrated.images.pagemap import Run
from migrated.linux.clock import now
from migrated.probe.pending_connects import has_transient_socket
from migrated.probe.pipe_peers import flags_elsewhere
from migrated.probe.relatives import IN_VFORK
from migrated.probe.status import descendants
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import Wait, read_waits, write_time_left
from migrated.probe.tree import Survey
from migrated.ptrace.amx import USES_AMX, has_amx, is_permitted
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import finish_transfers, thaw_and_resume
from migrated.resources.interface import CannotMove, Move
from migrated.survey.check import survey
from migrated.survey.retry import SETTLING_S, survey_patiently, until_settled
from migrated.survey.transient_states import COMPARING_LOOKS, may_compare_files, passing_reason
from migrated.wire.fault_points import fault_point_blocking
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import AtGate, Go, Running
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

FREEZE_TIMEOUT_S = scaled(5.0)
GATE_TIMEOUT_S = scaled(60.0)
SLOWEST_BYTES_PER_S = 5e6
"""Memory that travels more slowly is given up: half of a 100 Mbit/s cable."""
RUNNING_TIMEOUT_S = scaled(10.0)
PATIENCE_S = scaled(10.0)
_TRIES = 10
_PAUSE_S = 0.1
_LOOKS = 100
Progress = Callable[[dict[str, Any]], Awaitable[None]]
Dispatch = Callable[[HostSession], Dispatcher]


class _NotNow(Exception):
    """Frozen, the process was found in a state that passes: with a first child, or in the middle of a vfork."""


class ProcessLost(MosixError):
    """The copy ran, was cut off and cannot be resumed; the original was ended with SIGKILL."""

    def __init__(self, pid: int, node: int) -> None:
        super().__init__("process-lost", f"Process {pid} was lost: node {node} ran it and was cut off.", 255)


async def migrate_out(shim: HomeState, destination: Destination, dispatch: Dispatch, progress: Progress) -> MoveReport:
    """Move the process from home to `destination`.

    On success the state is AWAY and `shim.hollow`, `.channel`, `.relays`, `.session` are set.  Raises CannotMove
    or another MosixError with the process running at home, ProcessLost when it is gone.
    """
    for number in range(_TRIES):
        try:
            return await _depart_now(shim, destination, dispatch, progress, has_forked=number > 0)
        except _NotNow:
            await asyncio.sleep(_PAUSE_S)
    raise CannotMove(shim.pid, [IN_VFORK])


async def _depart_now(
    shim: HomeState, destination: Destination, dispatch: Dispatch, progress: Progress, *, has_forked: bool
) -> MoveReport:
    """`has_forked`: it had a child that was not expected; whoever forks once does so again."""
    began = time.monotonic()
    shim.survey = _movable(shim.pid, await survey_patiently(shim.pid))
    if reasons := stop_reasons(stopped_of(shim)):
        raise CannotMove(shim.pid, reasons)
    await progress({"phase": "offer"})
    shim.relays.other_ends = await asyncio.to_thread(flags_elsewhere, shim.survey)
    for kind in shim.kinds:
        await kind.before_freeze()
    freezer = Freezer.create(shim.pid, f"{shim.pid}")
    session: HostSession | None = None
    try:
        shim.record.freezer = freezer.to_json()
        shim.record.node, shim.record.address = destination.node, destination.address
        shim.step(State.OFFERED)
        await shim.at("home-offered")
        entering = asyncio.get_running_loop().run_in_executor(None, freezer.enter)
        try:
            session = await open_session(shim, await _booking(shim, destination, has_forked=has_forked))
            shim.record.migration_id = session.migration_id
            helper = local_helper()
        finally:
            await asyncio.wait({entering})
        try:
            await entering
            await shim.at("home-accepted")
            report = await _move_frozen(shim, session, freezer, helper, dispatch, progress)
        finally:
            helper.dismiss()
    except BaseException as failure:
        if shim.state is State.COMMITTED:
            assert session is not None
            await _after_commit(shim, session, freezer, failure)
        _undo(shim, session, freezer)
        if isinstance(failure, TimeoutError):
            raise MosixError(
                "timeout", f"Node {destination.node} took too long; process {shim.pid} goes on at home.", 5
            ) from None
        raise
    report.total_ms = (time.monotonic() - began) * 1e3
    return report


async def _booking(shim: HomeState, destination: Destination, *, has_forked: bool) -> Booking:
    booked, shim.booked = shim.booked, None
    if booked is not None and (told := await booked()):
        return as_told(told)
    streamed = can_be_streamed(shim.tree.facts) and not shim.tree.members and not has_forked
    return await book(shim.spec, shim.tree.facts, shim.hints, destination, streamed=streamed)


async def _move_frozen(
    shim: HomeState,
    session: HostSession,
    freezer: Freezer,
    helper: PreforkedHelper,
    dispatch: Dispatch,
    progress: Progress,
) -> MoveReport:
    frozen_at = time.monotonic()
    await progress({"phase": "freeze"})
    await _take_frozen(shim, freezer, streamed=session.streamed)
    move = Move(None, session)
    prepare = preparation(shim, move)
    await progress({"phase": "copy"})
    session.link.post(prepare)
    early = certain(shim.tree.facts) if session.streamed else []
    async with dumping(shim, session, freezer, helper) as dump:
        dispatcher = dispatch(session)
        dispatcher.patience_s = max(certain_after_s(shim.spec.lease_s), PATIENCE_S)
        try:
            await _copy(shim, session, move, dump, early, dispatcher, progress)
            for kind in shim.kinds:
                kind.verify(move)
            await _commit(shim, session, move, dispatcher)
            report = MoveReport(pid=shim.pid, origin=shim.spec.node, target=session.destination.node)
            report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
            _hollow_original(shim, move, freezer)
            await shim.at("home-away")
            await progress({"phase": "running"})
        except (MosixError, OSError):
            dispatcher.blame()
            raise
    shim.session = session
    report.bytes = session.link.bytes_sent + sum(one.facts.rss_bytes for one in shim.tree.all_processes)
    return report


async def _take_frozen(shim: HomeState, freezer: Freezer, *, streamed: bool) -> None:
    """Freeze the tree, and take over what it shares with other processes."""
    shim.record.waits = await _freeze(shim.pid, freezer)
    shim.record.freezer = freezer.to_json()
    shim.step(State.FROZEN)
    await shim.at("home-frozen")
    until_asleep(freezer.family)
    found = survey(shim.pid)
    if found.reasons == [IN_VFORK] or (found.members and streamed):
        raise _NotNow
    shim.survey = _movable(shim.pid, found)
    if has_amx():
        _refuse_amx(shim.pid, [one.facts.pid for one in found.all_processes], freezer)
    shim.family = _take_family(shim, shim.survey)
    shim.record.members = shim.family.born
    shim.relays.take(shim.survey)
    for kind in shim.kinds:
        kind.take(freezer)


async def _copy(
    shim: HomeState,
    session: HostSession,
    move: Move,
    dump: Dump,
    early: list[Run],
    dispatcher: Dispatcher,
    progress: Progress,
) -> None:
    """Until the copy is complete and waits at the barrier."""
    async with carried(session, shim.pid, early) as left_in_process:
        images, memory = await dump
        left_in_process(memory)
        for kind in shim.kinds:
            images = kind.edit_images(images, move)
        await shim.at("home-dumped")
        await send_images(session.link, images)
        await progress({"phase": "restore"})
        await shim.at("home-prepared")
        patience_s = GATE_TIMEOUT_S + sum(length for _, length in memory) / SLOWEST_BYTES_PER_S
        await while_served(session, dispatcher.answer(AtGate, patience_s))


async def _commit(shim: HomeState, session: HostSession, move: Move, dispatcher: Dispatcher) -> None:
    """Until it runs."""
    shim.step(State.READY)
    await shim.at("home-ready")
    shim.attach(session)
    shim.lease.answered(now())
    shim.record.epoch += 1
    shim.claim.forget_effects()
    shim.step(State.COMMITTED)
    await shim.at("home-committed")
    for kind in shim.kinds:
        kind.committed(move)
    dispatcher.patience_s = None  # from now on it is the lease that counts
    survive_outages(shim, session)
    await session.link.send(Go(shim.record.epoch, shim.spec.lease_s, shim.spec.grace_s))
    await shim.at("home-gone")
    await until_running(shim, dispatcher)
    await shim.at("home-running")


async def _freeze(pid: int, freezer: Freezer) -> list[Wait]:
    """Freeze the family, but not at a moment that passes; returns who was waiting for a time.  Raises CannotMove when
    it does not pass.
    """
    soon_s = time.monotonic() + SETTLING_S
    for look in range(_LOOKS):
        waits = read_waits([pid, *descendants(pid)])
        freezer.freeze_tree(lambda: descendants(pid), FREEZE_TIMEOUT_S)
        waits = write_time_left(waits)
        family = [pid, *descendants(pid)]
        if finish_transfers(family, freezer):
            freezer.freeze(FREEZE_TIMEOUT_S)
        passing = passing_reason(family)
        compares = look < COMPARING_LOOKS and may_compare_files(family)
        if not (passing or compares) and (time.monotonic() > soon_s or not has_transient_socket(family)):
            return waits
        thaw_and_resume(family, freezer, waits)
        await until_settled(has_transient_socket, family)
    raise CannotMove(pid, [passing])


async def until_running(shim: HomeState, dispatcher: Dispatcher) -> None:
    """Wait for RUNNING, or for any effect of the copy, which says the same.  Raises MosixError, TimeoutError."""
    try:
        await dispatcher.answer(Running, min(RUNNING_TIMEOUT_S, certain_after_s(shim.spec.lease_s)))
    except TimeoutError:
        if not shim.claim.had_effect:
            raise


def _hollow_original(shim: HomeState, move: Move, freezer: Freezer) -> None:
    shim.claim.effect()  # known to run: from here on the original is history, also for whoever finds it when we die

    def fault(step: str) -> None:
        fault_point_blocking(shim.spec.run_dir, f"home-hollow-{step}")

    hollows = make_deputies([shim.pid, *shim.family.members], freezer, fault=fault)
    shim.hollow = hollows[shim.pid]
    shim.family.hollowed(hollows)
    for kind in shim.kinds:
        kind.taken_over(move)
    at_hollowing = zip(shim.hollow.pending, shim.hollow.pending_codes, strict=True)
    shim.pending = PendingFilter(shim.signals_in_image, at_hollowing)
    after_hollowing(shim)
    shim.record.freezer, shim.record.waits = None, []
    shim.record.hollow = shim.hollow.to_json()
    shim.record.moves += 1
    shim.settle(State.AWAY)
    shim.channel = DeputyChannel.open_first(shim.pid, shim.hollow)
    shim.resume()


def _movable(pid: int, found: Survey) -> Survey:
    if found.reasons:
        raise CannotMove(pid, found.reasons)
    return found


def _refuse_amx(pid: int, family: list[int], freezer: Freezer) -> None:
    uses_amx = is_permitted(family, freezer)
    freezer.freeze(FREEZE_TIMEOUT_S)
    until_asleep(family)
    if uses_amx:
        raise CannotMove(pid, [USES_AMX])


def _take_family(shim: HomeState, found: Survey) -> Descendants:
    try:
        return Descendants.take(found, shim.work_dir.parent)
    except ProcessLocked as error:
        raise CannotMove(shim.pid, [f"its child {error.pid} is away itself or on its way"]) from None


async def _after_commit(shim: HomeState, session: HostSession, freezer: Freezer, failure: BaseException) -> None:
    """COMMIT is journaled and the copy is not known to run: close the epoch, and wait until it certainly does not.

    Returns when nothing of the copy has had an effect at home: the original may go on as if there had been none.
    """
    close_session(shim, session)
    if not shim.claim.had_effect:
        await ask_fate(shim, session)
        return
    shim.close_resources()
    shim.settle(State.DEAD)
    _kill_originals(shim, freezer)
    if isinstance(failure, ProcessGone):
        raise failure
    raise ProcessLost(shim.pid, session.destination.node)


def _kill_originals(shim: HomeState, freezer: Freezer) -> None:
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(shim.pidfd, signal.SIGKILL)
    shim.family.kill()
    freezer.thaw()
    freezer.release()


def _undo(shim: HomeState, session: HostSession | None, freezer: Freezer) -> None:
    """Back to LOCAL: the original runs on, and the copy, if there was one, is fenced off."""
    if session is not None:
        close_session(shim, session)
    if freezer.frozen:
        thaw_and_resume(freezer.family, freezer, shim.record.waits)
    freezer.release()
    shim.close_resources()
    shim.family.close()
    shim.record.freezer, shim.record.members, shim.record.waits = None, {}, []
    if shim.state is not State.LOCAL:
        shim.settle(State.LOCAL)
