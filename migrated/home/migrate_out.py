"""Migrate out, at home: freeze, dump, restore on the host, commit, and turn the original into the deputy.

A large tree first has its memory copied while it runs (precopy.py).  The process and its descendants move together or
not at all.  Any failure before COMMITTED thaws the original, which continues unchanged.  After COMMITTED the original
stays frozen until the host confirms that the copy runs.  Without that confirmation, home first closes the epoch, so
that the copy can have no more effects, and then asks the host for the outcome.  See docs/dev/commit-protocol.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import Awaitable, Callable

from migrated.core import precopy_policy
from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.lease import certain_after_s
from migrated.criu.dump import local_helper
from migrated.criu.prefork import PreforkedHelper
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import make_deputies
from migrated.deputy.pending_signals import PendingFilter
from migrated.home.descendants import Descendants
from migrated.home.dispatch import Dispatch, Dispatcher
from migrated.home.dump import Dump, dumping
from migrated.home.freeze import FREEZE_TIMEOUT_S, freeze_settled
from migrated.home.jail_request import preparation
from migrated.home.outcome_query import ask_outcome
from migrated.home.precopy import Rounds, precopy_out, reason_against
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_session, open_session, while_served
from migrated.home.reservation import Reservation, cancelling_on_failure, reservation_from_reply, reserve
from migrated.home.state import Destination, HomeState, HostSession, MoveReport, Progress
from migrated.home.stopped_tasks import after_deputies_made, stop_reasons, stopped_of
from migrated.linux.clock import now
from migrated.memory.check import flag_reasons, page_table_reasons
from migrated.memory.last_pass import LastPass
from migrated.memory.layout import can_be_streamed, inspect_memory
from migrated.memory.rounds import Precopy
from migrated.probe.pipe_peers import flags_elsewhere
from migrated.probe.relatives import IN_VFORK
from migrated.probe.thread_activity import until_asleep
from migrated.probe.tree import Survey
from migrated.ptrace.amx import USES_AMX, has_amx, is_permitted
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home_side import Move
from migrated.survey.check import survey
from migrated.survey.retry import survey_with_retries
from migrated.wire.fault_points import fault_point_blocking
from migrated.wire.image_transfer import send_images
from migrated.wire.memory_messages import MemoryLayout
from migrated.wire.messages import AtBarrier, Go, Running
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

BARRIER_TIMEOUT_S = scaled(60.0)
SLOWEST_BYTES_PER_S = 5e6
"""A slower memory transfer times out.  This is about half the rate of a 100 Mbit/s link."""
RUNNING_TIMEOUT_S = scaled(10.0)
SILENCE_TIMEOUT_S = scaled(10.0)
_TRIES = 10
_PAUSE_S = 0.1
_SHIM_EXIT_S = scaled(1.0)
"""How long to wait for the lock of a descendant: the shim of one that has just come home may still be exiting."""


class _NotNow(Exception):
    """The frozen tree needs another attempt: it is in vfork(2), or can no longer use the page stream."""


class ProcessLost(MosixError):
    """The copy ran, was cut off and cannot be resumed; the original was ended with SIGKILL."""

    def __init__(self, pid: int, node: int) -> None:
        super().__init__("process-lost", f"Process {pid} was lost: node {node} ran it and was cut off.", 255)


async def migrate_out(shim: HomeState, destination: Destination, dispatch: Dispatch, progress: Progress) -> MoveReport:
    """Move the process from home to `destination`.

    On success the state is AWAY, and `shim.deputy`, `.channel`, `.relays` and `.session` are set.  Raises ProcessLost
    if the process is gone; after CannotMove or any other MosixError it runs at home.
    """
    for _ in range(_TRIES):
        try:
            with contextlib.closing(shim.tree_locks), contextlib.closing(Precopy()) as precopy:
                return await _attempt_move(shim, destination, precopy, dispatch, progress)
        except _NotNow:
            await asyncio.sleep(_PAUSE_S)
    raise CannotMove(shim.pid, [IN_VFORK])


async def _attempt_move(
    shim: HomeState, destination: Destination, precopy: Precopy, dispatch: Dispatch, progress: Progress
) -> MoveReport:
    began = time.monotonic()
    await _check(shim, precopy)
    shim.tree_locks.hold((one.facts.pid for one in shim.tree.members), _SHIM_EXIT_S)
    await progress({"phase": "offer"})
    pids = {one.facts.pid: one.facts.pid for one in shim.tree.all_processes}
    layout = inspect_memory(pids)
    rounds = Rounds(reason_against(shim, layout))
    reservation: Reservation | None = None
    if not rounds.why_not:
        reservation = await _reservation(shim, destination, layout)
        if reservation.may_precopy and reservation.streamed:
            async with cancelling_on_failure(shim.spec, reservation):
                rounds = await precopy_out(shim, reservation, layout, precopy, progress)
                await _check(shim, precopy)
        else:  # it has grown since the daemon made the offer
            rounds.why_not = precopy_policy.SMALL

    async def reserved() -> Reservation:
        return reservation or await _reservation(shim, destination, layout)

    report = rounds.add_to(await _freeze_and_move(shim, destination, reserved, precopy, dispatch, progress))
    report.total_ms = (time.monotonic() - began) * 1e3
    return report


async def _check(shim: HomeState, precopy: Precopy) -> None:
    """Survey the running tree.  Raises CannotMove."""
    shim.survey = _movable(shim.pid, await survey_with_retries(shim.pid))
    pids = [one.facts.pid for one in shim.tree.all_processes]
    if reasons := stop_reasons(stopped_of(shim)) or page_table_reasons(pids, precopy.areas):
        raise CannotMove(shim.pid, reasons)


async def _freeze_and_move(
    shim: HomeState,
    destination: Destination,
    reserved: Callable[[], Awaitable[Reservation]],
    precopy: Precopy,
    dispatch: Dispatch,
    progress: Progress,
) -> MoveReport:
    """Everything after the rounds.  `reserved` is awaited while the process enters the freezer's cgroup."""
    shim.relays.other_ends = await asyncio.to_thread(flags_elsewhere, shim.tree)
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
            session = await open_session(shim, await reserved())
            shim.record.migration_id = session.migration_id
            helper = local_helper()
        finally:
            await asyncio.wait({entering})
        try:
            await entering
            await shim.at("home-accepted")
            return await _move_frozen(shim, session, freezer, helper, precopy, dispatch, progress)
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


async def _reservation(shim: HomeState, destination: Destination, layout: MemoryLayout) -> Reservation:
    pending_reservation, shim.pending_reservation = shim.pending_reservation, None
    if pending_reservation is not None and (reply := await pending_reservation()):
        return reservation_from_reply(reply)
    streamed, may_precopy = layout.can_stream, not reason_against(shim, layout)
    return await reserve(
        shim.spec, shim.tree.facts, shim.hints, destination, streamed=streamed, may_precopy=may_precopy
    )


async def _move_frozen(
    shim: HomeState,
    session: HostSession,
    freezer: Freezer,
    helper: PreforkedHelper,
    precopy: Precopy,
    dispatch: Dispatch,
    progress: Progress,
) -> MoveReport:
    frozen_at = time.monotonic()
    await progress({"phase": "freeze"})
    await _take_frozen(shim, freezer, precopy, streamed=session.streamed)
    move = Move(None, session)
    prepare = preparation(shim, move)
    await progress({"phase": "copy"})
    session.link.post(prepare)
    last_pass = LastPass({one.facts.pid: one.facts.pid for one in shim.tree.all_processes}, precopy)
    if session.streamed:
        last_pass.start_early()
    async with dumping(shim, session, freezer, helper, last_pass) as dump:
        dispatcher = dispatch(session)
        dispatcher.silence_timeout_s = max(certain_after_s(shim.spec.lease_s), SILENCE_TIMEOUT_S)
        try:
            streamed_bytes = await _copy(shim, session, move, dump, last_pass, dispatcher, progress)
            for kind in shim.kinds:
                kind.verify(move)
            await _commit(shim, session, move, dispatcher)
            report = MoveReport(pid=shim.pid, origin=shim.spec.node, target=session.destination.node)
            report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
            _become_deputies(shim, move, freezer)
            await shim.at("home-away")
            await progress({"phase": "running"})
        except (MosixError, OSError):
            dispatcher.raise_reported_failure()
            raise
    shim.session = session
    resident_bytes = sum(one.facts.rss_bytes for one in shim.tree.all_processes)
    report.bytes = session.link.bytes_sent + (streamed_bytes or resident_bytes)
    return report


async def _take_frozen(shim: HomeState, freezer: Freezer, precopy: Precopy, *, streamed: bool) -> None:
    """Freeze the tree, and take over what it shares with other processes."""
    shim.record.waits = await freeze_settled(shim.pid, freezer, shim.tree_locks)
    shim.record.freezer = freezer.to_json()
    shim.step(State.FROZEN)
    await shim.at("home-frozen")
    until_asleep(freezer.family)
    found = survey(shim.pid)
    if found.reasons == [IN_VFORK] or (streamed and not can_be_streamed(one.facts for one in found.all_processes)):
        raise _NotNow
    shim.survey = _movable(shim.pid, found)
    if reasons := flag_reasons((one.facts.pid for one in found.all_processes), precopy.areas):
        raise CannotMove(shim.pid, reasons)
    if has_amx():
        _refuse_amx(shim.pid, [one.facts.pid for one in found.all_processes], freezer)
    shim.tree_locks.hold(one.facts.pid for one in shim.survey.members)
    shim.descendants = Descendants.take(shim.survey, shim.tree_locks)
    shim.record.members = shim.descendants.start_ticks
    shim.relays.take(shim.survey)
    for kind in shim.kinds:
        kind.take(freezer)


async def _copy(
    shim: HomeState,
    session: HostSession,
    move: Move,
    dump: Dump,
    last_pass: LastPass,
    dispatcher: Dispatcher,
    progress: Progress,
) -> int:
    """Send images and memory, and wait until the copy is at the barrier.  Returns what the page stream has carried."""
    there = session.destination.address, session.pages_port, session.token
    async with last_pass.sending(*there) if session.streamed else contextlib.nullcontext():
        images = await dump
        for kind in shim.kinds:
            images = kind.edit_images(images, move)
        await shim.at("home-dumped")
        await send_images(session.link, images)
        await progress({"phase": "restore"})
        await shim.at("home-prepared")
        timeout_s = BARRIER_TIMEOUT_S + last_pass.planned_bytes / SLOWEST_BYTES_PER_S
        ready = await shim.cancellation.during(while_served(session, dispatcher.answer(AtBarrier, timeout_s)))
    return ready.streamed_bytes


async def _commit(shim: HomeState, session: HostSession, move: Move, dispatcher: Dispatcher) -> None:
    """Journal the decision, tell the host to start the copy, and wait until it runs."""
    shim.step(State.READY)
    await shim.at("home-ready")
    shim.cancellation.check()
    shim.attach(session)
    shim.lease.answered(now())
    shim.record.epoch += 1
    shim.lock.forget_effects()
    shim.step(State.COMMITTED)
    await shim.at("home-committed")
    for kind in shim.kinds:
        kind.committed(move)
    dispatcher.silence_timeout_s = None  # from now on the lease decides when the guest is lost
    survive_outages(shim, session)
    await session.link.send(Go(shim.record.epoch, shim.spec.lease_s, shim.spec.grace_s))
    await shim.at("home-gone")
    await until_running(shim, dispatcher)
    await shim.at("home-running")


async def until_running(shim: HomeState, dispatcher: Dispatcher) -> None:
    """Wait until the host reports that the copy runs.  Raises MosixError, TimeoutError.

    A timeout is no error if the copy has had an effect at home, since that proves that it has run.
    """
    try:
        await dispatcher.answer(Running, min(RUNNING_TIMEOUT_S, certain_after_s(shim.spec.lease_s)))
    except TimeoutError:
        if not shim.lock.had_effect:
            raise


def _become_deputies(shim: HomeState, move: Move, freezer: Freezer) -> None:
    shim.lock.effect()  # the copy runs: the original must never resume, not even in crash recovery

    def fault(step: str) -> None:
        fault_point_blocking(shim.spec.run_dir, f"home-hollow-{step}")

    deputies = make_deputies([shim.pid, *shim.descendants.members], freezer, fault=fault)
    shim.deputy = deputies[shim.pid]
    shim.descendants.set_deputies(deputies)
    for kind in shim.kinds:
        kind.taken_over(move)
    queued = zip(shim.deputy.pending, shim.deputy.pending_codes, strict=True)
    shim.pending = PendingFilter(shim.signals_in_image, queued)
    after_deputies_made(shim)
    shim.record.freezer, shim.record.waits = None, []
    shim.record.hollow = shim.deputy.to_json()
    shim.record.moves += 1
    shim.settle(State.AWAY)
    shim.channel = DeputyChannel.open_first(shim.pid, shim.deputy)
    shim.resume()


def _movable(pid: int, found: Survey) -> Survey:
    if found.reasons:
        raise CannotMove(pid, found.reasons)
    return found


def _refuse_amx(pid: int, tree_pids: list[int], freezer: Freezer) -> None:
    uses_amx = is_permitted(tree_pids, freezer)
    freezer.freeze(FREEZE_TIMEOUT_S)
    until_asleep(tree_pids)
    if uses_amx:
        raise CannotMove(pid, [USES_AMX])


async def _after_commit(shim: HomeState, session: HostSession, freezer: Freezer, failure: BaseException) -> None:
    """Resolve an in-doubt commit: close the epoch, and wait until the copy is certain not to run.

    Returns if the copy has had no effect at home, so that the original may resume.  Otherwise kills the original and
    raises ProcessLost or ProcessGone.
    """
    close_session(shim, session)
    if not shim.lock.had_effect:
        await ask_outcome(shim, session)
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
    shim.descendants.kill()
    freezer.thaw()
    freezer.release()


def _undo(shim: HomeState, session: HostSession | None, freezer: Freezer) -> None:
    """Roll back to LOCAL: fence off the copy, if there is one, and resume the original."""
    if session is not None:
        close_session(shim, session)
    if freezer.frozen:
        thaw_and_resume(freezer.family, freezer, shim.record.waits)
    freezer.release()
    shim.close_resources()
    shim.descendants.close()
    shim.record.freezer, shim.record.members, shim.record.waits = None, {}, []
    if shim.state is not State.LOCAL:
        shim.settle(State.LOCAL)
