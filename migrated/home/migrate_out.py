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
from migrated.home.dispatch import Dispatch, HomeDispatcher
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


class NotNow(CannotMove):
    """The frozen tree needs another attempt: it is in vfork(2), or can no longer use the page stream.  It runs on."""

    def __init__(self, pid: int) -> None:
        super().__init__(pid, [IN_VFORK])


class ProcessLost(MosixError):
    """The copy ran, was cut off and cannot be resumed; the original was ended with SIGKILL."""

    def __init__(self, pid: int, node: int) -> None:
        super().__init__("process-lost", f"Process {pid} was lost: node {node} ran it and was cut off.", 255)


async def migrate_out(home: HomeState, destination: Destination, dispatch: Dispatch, progress: Progress) -> MoveReport:
    """Repeat `migrate_out_once` while it raises NotNow."""
    for _ in range(_TRIES - 1):
        with contextlib.suppress(NotNow):
            return await migrate_out_once(home, destination, dispatch, progress)
        await asyncio.sleep(_PAUSE_S)
    return await migrate_out_once(home, destination, dispatch, progress)


async def migrate_out_once(
    home: HomeState, destination: Destination, dispatch: Dispatch, progress: Progress
) -> MoveReport:
    """Make one attempt to move the process from home to `destination`.

    On success the state is AWAY, and `home.deputy`, `.channel`, `.relays` and `.session` are set.  Raises ProcessLost
    if the process is gone; after NotNow, CannotMove or any other MosixError it runs at home.
    """
    with contextlib.closing(home.tree_locks), contextlib.closing(Precopy()) as precopy:
        return await _attempt_move(home, destination, precopy, dispatch, progress)


async def _attempt_move(
    home: HomeState, destination: Destination, precopy: Precopy, dispatch: Dispatch, progress: Progress
) -> MoveReport:
    began = time.monotonic()
    await _check(home, precopy)
    home.tree_locks.hold((one.facts.pid for one in home.tree.members), _SHIM_EXIT_S)
    await progress({"phase": "offer"})
    pids = {one.facts.pid: one.facts.pid for one in home.tree.all_processes}
    layout = inspect_memory(pids)
    rounds = Rounds(reason_against(home, layout))
    reservation: Reservation | None = None
    if not rounds.why_not:
        reservation = await _reservation(home, destination, layout)
        if reservation.may_precopy and reservation.streamed:
            async with cancelling_on_failure(home.spec, reservation):
                rounds = await precopy_out(home, reservation, layout, precopy, progress)
                await _check(home, precopy)
        else:  # it has grown since the daemon made the offer
            rounds.why_not = precopy_policy.SMALL

    async def reserved() -> Reservation:
        return reservation or await _reservation(home, destination, layout)

    report = rounds.add_to(await _freeze_and_move(home, destination, reserved, precopy, dispatch, progress))
    report.total_ms = (time.monotonic() - began) * 1e3
    return report


async def _check(home: HomeState, precopy: Precopy) -> None:
    """Survey the running tree.  Raises CannotMove."""
    home.survey = _movable(home.pid, await survey_with_retries(home.pid))
    pids = [one.facts.pid for one in home.tree.all_processes]
    if reasons := stop_reasons(stopped_of(home)) or page_table_reasons(pids, precopy.areas):
        raise CannotMove(home.pid, reasons)


async def _freeze_and_move(
    home: HomeState,
    destination: Destination,
    reserved: Callable[[], Awaitable[Reservation]],
    precopy: Precopy,
    dispatch: Dispatch,
    progress: Progress,
) -> MoveReport:
    """Everything after the rounds.  `reserved` is awaited while the process enters the freezer's cgroup."""
    home.relays.other_ends = await asyncio.to_thread(flags_elsewhere, home.tree)
    for kind in home.kinds:
        await kind.before_freeze()
    freezer = Freezer.create(home.pid, f"{home.pid}")
    session: HostSession | None = None
    try:
        home.record.freezer = freezer.to_json()
        home.record.node, home.record.address = destination.node, destination.address
        home.step(State.OFFERED)
        await home.at("home-offered")
        entering = asyncio.get_running_loop().run_in_executor(None, freezer.enter)
        try:
            session = await open_session(home, await reserved())
            home.record.migration_id = session.migration_id
            helper = local_helper()
        finally:
            await asyncio.wait({entering})
        try:
            await entering
            await home.at("home-accepted")
            return await _move_frozen(home, session, freezer, helper, precopy, dispatch, progress)
        finally:
            helper.dismiss()
    except BaseException as failure:
        if home.state is State.COMMITTED:
            assert session is not None
            await _after_commit(home, session, freezer, failure)
        _undo(home, session, freezer)
        if isinstance(failure, TimeoutError):
            raise MosixError(
                "timeout", f"Node {destination.node} took too long; process {home.pid} goes on at home.", 5
            ) from None
        raise


async def _reservation(home: HomeState, destination: Destination, layout: MemoryLayout) -> Reservation:
    pending_reservation, home.pending_reservation = home.pending_reservation, None
    if pending_reservation is not None and (reply := await pending_reservation()):
        return reservation_from_reply(reply)
    streamed, may_precopy = layout.can_stream, not reason_against(home, layout)
    return await reserve(
        home.spec, home.tree.facts, home.hints, destination, streamed=streamed, may_precopy=may_precopy
    )


async def _move_frozen(
    home: HomeState,
    session: HostSession,
    freezer: Freezer,
    helper: PreforkedHelper,
    precopy: Precopy,
    dispatch: Dispatch,
    progress: Progress,
) -> MoveReport:
    frozen_at = time.monotonic()
    await progress({"phase": "freeze"})
    await _take_frozen(home, freezer, precopy, streamed=session.streamed)
    move = Move(None, session)
    prepare = preparation(home, move)
    await progress({"phase": "copy"})
    session.link.post(prepare)
    last_pass = LastPass({one.facts.pid: one.facts.pid for one in home.tree.all_processes}, precopy)
    if session.streamed:
        last_pass.start_early()
    async with dumping(home, session, freezer, helper, last_pass) as dump:
        dispatcher = dispatch(session)
        dispatcher.silence_timeout_s = max(certain_after_s(home.spec.lease_s), SILENCE_TIMEOUT_S)
        try:
            streamed_bytes = await _copy(home, session, move, dump, last_pass, dispatcher, progress)
            for kind in home.kinds:
                kind.verify(move)
            await _commit(home, session, move, dispatcher)
            report = MoveReport(pid=home.pid, origin=home.spec.node, target=session.destination.node)
            report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
            _become_deputies(home, move, freezer)
            await home.at("home-away")
            await progress({"phase": "running"})
        except (MosixError, OSError):
            dispatcher.raise_reported_failure()
            raise
    home.session = session
    resident_bytes = sum(one.facts.rss_bytes for one in home.tree.all_processes)
    report.bytes = session.link.bytes_sent + (streamed_bytes or resident_bytes)
    return report


async def _take_frozen(home: HomeState, freezer: Freezer, precopy: Precopy, *, streamed: bool) -> None:
    """Freeze the tree, and take over what it shares with other processes."""
    home.record.waits = await freeze_settled(home.pid, freezer, home.tree_locks)
    home.record.freezer = freezer.to_json()
    home.step(State.FROZEN)
    await home.at("home-frozen")
    until_asleep(freezer.tree)
    found = survey(home.pid)
    if found.reasons == [IN_VFORK] or (streamed and not can_be_streamed(one.facts for one in found.all_processes)):
        raise NotNow(home.pid)
    home.survey = _movable(home.pid, found)
    if reasons := flag_reasons((one.facts.pid for one in found.all_processes), precopy.areas):
        raise CannotMove(home.pid, reasons)
    if has_amx():
        _refuse_amx(home.pid, [one.facts.pid for one in found.all_processes], freezer)
    home.tree_locks.hold(one.facts.pid for one in home.survey.members)
    home.descendants = Descendants.take(home.survey, home.tree_locks)
    home.record.members = home.descendants.start_ticks
    home.relays.take(home.survey)
    for kind in home.kinds:
        kind.take(freezer)


async def _copy(
    home: HomeState,
    session: HostSession,
    move: Move,
    dump: Dump,
    last_pass: LastPass,
    dispatcher: HomeDispatcher,
    progress: Progress,
) -> int:
    """Send images and memory, and wait until the copy is at the barrier.  Returns what the page stream has carried."""
    there = session.destination.address, session.pages_port, session.token
    async with last_pass.sending(*there) if session.streamed else contextlib.nullcontext():
        images = await dump
        for kind in home.kinds:
            images = kind.edit_images(images, move)
        await home.at("home-dumped")
        await send_images(session.link, images)
        await progress({"phase": "restore"})
        await home.at("home-prepared")
        timeout_s = BARRIER_TIMEOUT_S + last_pass.planned_bytes / SLOWEST_BYTES_PER_S
        ready = await home.cancellation.during(while_served(session, dispatcher.answer(AtBarrier, timeout_s)))
    return ready.streamed_bytes


async def _commit(home: HomeState, session: HostSession, move: Move, dispatcher: HomeDispatcher) -> None:
    """Journal the decision, tell the host to start the copy, and wait until it runs."""
    home.step(State.READY)
    await home.at("home-ready")
    home.cancellation.check()
    home.attach(session)
    home.lease.answered(now())
    home.record.epoch += 1
    home.lock.forget_effects()
    home.step(State.COMMITTED)
    await home.at("home-committed")
    for kind in home.kinds:
        kind.committed(move)
    dispatcher.silence_timeout_s = None  # from now on the lease decides when the guest is lost
    survive_outages(home, session)
    await session.link.send(Go(home.record.epoch, home.spec.lease_s, home.spec.grace_s))
    await home.at("home-gone")
    await until_running(home, dispatcher)
    await home.at("home-running")


async def until_running(home: HomeState, dispatcher: HomeDispatcher) -> None:
    """Wait until the host reports that the copy runs.  Raises MosixError, TimeoutError.

    A timeout is no error if the copy has had an effect at home, since that proves that it has run.
    """
    try:
        await dispatcher.answer(Running, min(RUNNING_TIMEOUT_S, certain_after_s(home.spec.lease_s)))
    except TimeoutError:
        if not home.lock.had_effect:
            raise


def _become_deputies(home: HomeState, move: Move, freezer: Freezer) -> None:
    home.lock.effect()  # the copy runs: the original must never resume, not even in crash recovery

    def fault(step: str) -> None:
        fault_point_blocking(home.spec.run_dir, f"home-deputy-{step}")

    deputies = make_deputies([home.pid, *home.descendants.members], freezer, fault=fault)
    home.deputy = deputies[home.pid]
    home.descendants.set_deputies(deputies)
    for kind in home.kinds:
        kind.taken_over(move)
    queued = zip(home.deputy.pending, home.deputy.pending_codes, strict=True)
    home.pending = PendingFilter(home.signals_in_image, queued)
    after_deputies_made(home)
    home.record.freezer, home.record.waits = None, []
    home.record.deputy = home.deputy.to_json()
    home.record.moves += 1
    home.settle(State.AWAY)
    home.channel = DeputyChannel.open_first(home.pid, home.deputy)
    home.resume()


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


async def _after_commit(home: HomeState, session: HostSession, freezer: Freezer, failure: BaseException) -> None:
    """Resolve an in-doubt commit: close the epoch, and wait until the copy is certain not to run.

    Returns if the copy has had no effect at home, so that the original may resume.  Otherwise kills the original and
    raises ProcessLost or ProcessGone.
    """
    close_session(home, session)
    if not home.lock.had_effect:
        await ask_outcome(home, session)
        return
    home.close_resources()
    home.settle(State.DEAD)
    _kill_originals(home, freezer)
    if isinstance(failure, ProcessGone):
        raise failure
    raise ProcessLost(home.pid, session.destination.node)


def _kill_originals(home: HomeState, freezer: Freezer) -> None:
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(home.pidfd, signal.SIGKILL)
    home.descendants.kill()
    freezer.thaw()
    freezer.release()


def _undo(home: HomeState, session: HostSession | None, freezer: Freezer) -> None:
    """Roll back to LOCAL: fence off the copy, if there is one, and resume the original."""
    if session is not None:
        close_session(home, session)
    if freezer.frozen:
        thaw_and_resume(freezer.tree, freezer, home.record.waits)
    freezer.release()
    home.close_resources()
    home.descendants.close()
    home.record.freezer, home.record.members, home.record.waits = None, {}, []
    if home.state is not State.LOCAL:
        home.settle(State.LOCAL)
