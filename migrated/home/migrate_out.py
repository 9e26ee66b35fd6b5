"""Migrate out, at home: freeze the tree, make a body on the host, commit, and turn the original into the deputy.

A large tree first has its memory copied while it runs (precopy.py).  The process and its descendants move together or
not at all.  Any failure before COMMITTED thaws the original, which continues unchanged.  After COMMITTED the original
stays frozen until the host confirms that the body runs, or the commit is revoked (commit.py).
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import Awaitable, Callable

from migrated.core import precopy_policy
from migrated.core.commit_states import State
from migrated.core.errors import MoveStalled, ProcessGone
from migrated.core.reasons.losing import WhyLost
from migrated.criu.dump import local_helper
from migrated.home.become_deputies import become_deputies, begin_serving
from migrated.home.bodies.criu_bodies import FromOriginal
from migrated.home.bodies.new_body import BodySource
from migrated.home.commit import ProcessLost, decide, revoke, send_go, until_running
from migrated.home.descendants import Descendants
from migrated.home.dispatch import Dispatch, HomeDispatcher
from migrated.home.freeze import FREEZE_TIMEOUT_S, freeze_settled
from migrated.home.precopy import Rounds, precopy_out, reason_against
from migrated.home.processors import take_over_tracing, untrace_frozen
from migrated.home.recovery.notices import announce_loss
from migrated.home.recovery.saved_point import SavedPoint
from migrated.home.remote_session import close_session, open_session
from migrated.home.reservation import cancelling_on_failure, reserve
from migrated.home.siblings import sibling_on
from migrated.home.state import HomeState, HostSession
from migrated.home.stopped_tasks import stopped_of
from migrated.linux.limits.shortage import check_spare_descriptors
from migrated.memory.check import flag_reasons, page_table_reasons
from migrated.memory.layout import can_be_streamed, inspect_memory
from migrated.memory.rounds import Precopy
from migrated.memory.sharing import inherited_runs
from migrated.mfs.mount_point import before_leaving_home
from migrated.probe.relatives import IN_VFORK
from migrated.probe.thread_activity import until_asleep
from migrated.probe.tree import Survey
from migrated.ptrace.amx import USES_AMX, has_amx, is_permitted
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.parasite_pages import remove_parasites
from migrated.ptrace.sandboxes import OutsiderFor, outsiders, sandbox_reason
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home_side import Move
from migrated.survey.check import survey
from migrated.survey.retry import survey_with_retries
from migrated.wire.memory_messages import MemoryLayout
from migrated.wire.offer import Reservation
from migrated.wire.requests import Destination, MoveProgress, MoveReport, ReportProgress
from omprotocol import linux_calls
from omprotocol.reason import NO_REASON, Reason
from omprotocol.timeouts import scaled

_SHIM_EXIT_S = scaled(1.0)
"""How long to wait for the lock of a descendant: the shim of one that has just come home may still be exiting."""


class NotNow(CannotMove):
    """The frozen tree needs another attempt: it is in vfork(2), or can no longer use the page stream.  It runs on."""

    def __init__(self, pid: int) -> None:
        super().__init__(pid, [IN_VFORK])


async def migrate_out_once(
    home: HomeState, destination: Destination, dispatch: Dispatch, progress: ReportProgress
) -> MoveReport:
    """Make one attempt to move the process from home to `destination`.

    On success the state is AWAY, and `home.originals`, `.relays` and `.session` are set.  Raises ProcessLost
    if the process is gone; after NotNow, CannotMove or any other MosixError it runs at home.
    """
    with contextlib.closing(home.tree_locks), contextlib.closing(Precopy()) as precopy:
        async with contextlib.AsyncExitStack() as until_moved:
            return await _attempt_move(home, destination, precopy, dispatch, progress, until_moved)


async def _attempt_move(
    home: HomeState,
    destination: Destination,
    precopy: Precopy,
    dispatch: Dispatch,
    progress: ReportProgress,
    until_moved: contextlib.AsyncExitStack,
) -> MoveReport:
    began = time.monotonic()
    await before_leaving_home(home.run_dir)
    await take_over_tracing(home)
    await _check(home, precopy)
    await home.tree_locks.hold_when_free([one.facts.pid for one in home.tree.members], _SHIM_EXIT_S)
    await progress(MoveProgress("offer"))
    pids = {one.facts.pid: one.facts.pid for one in home.tree.all_processes}
    layout = inspect_memory(pids)
    home.originals.inherited = precopy.inherited[home.pid] = inherited_runs(home.pid)
    rounds = Rounds(reason_against(home, layout))
    reservation: Reservation | None = None
    if not rounds.why_not:
        reservation = await _reservation(home, destination, layout)
        if reservation.may_precopy and reservation.streamed:
            async with cancelling_on_failure(home.spec, reservation):
                if home.originals.inherited:
                    precopy.sibling = await until_moved.enter_async_context(sibling_on(destination.node, home))
                rounds = await precopy_out(home, reservation, layout, precopy, progress)
                await _check(home, precopy)
        else:  # it has grown since the early offer
            rounds.why_not = precopy_policy.SMALL

    async def reserved() -> Reservation:
        return reservation or await _reservation(home, destination, layout)

    report = rounds.add_to(await _freeze_and_move(home, destination, reserved, precopy, dispatch, progress))
    report.total_ms = (time.monotonic() - began) * 1e3
    return report


async def _check(home: HomeState, precopy: Precopy) -> None:
    """Survey the running tree.  Raises CannotMove."""
    home.description.survey = _movable(home.pid, await survey_with_retries(home.pid))
    pids = [one.facts.pid for one in home.tree.all_processes]
    if reasons := home.job_control.stop_reasons(stopped_of(home)) or page_table_reasons(pids, precopy.areas):
        raise CannotMove(home.pid, reasons)


async def _freeze_and_move(
    home: HomeState,
    destination: Destination,
    reserved: Callable[[], Awaitable[Reservation]],
    precopy: Precopy,
    dispatch: Dispatch,
    progress: ReportProgress,
) -> MoveReport:
    """Everything after the rounds.  `reserved` is awaited while the process enters the freezer's cgroup."""
    await home.relays.find_other_ends(home.tree)
    await home.before_freeze(None, is_dumped=True)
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
            entering.exception()  # marks it as seen: if both have failed, the session's error is raised
        try:
            await entering
            with outsiders() as outsider_for:
                # Right after the other forks: after each, this process takes a fault for every page that it writes.
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the freeze finds that it has ended
                    outsider_for(home.pid)
                await home.at("home-accepted")
                frozen_at = time.monotonic()
                await progress(MoveProgress("freeze"))
                await _take_frozen(home, freezer, precopy, outsider_for, session)
            source = FromOriginal(home, freezer, helper, precopy, progress)
            report = await hand_over(home, session, dispatch(session), source, freezer, frozen_at)
            await progress(MoveProgress("running"))
            return report
        finally:
            helper.dismiss()
    except BaseException as failure:
        if home.state is State.COMMITTED:
            assert session is not None
            await _after_commit(home, session, freezer, failure)
        _undo(home, session, freezer)
        if isinstance(failure, TimeoutError):
            raise MoveStalled(home.pid, f"to node {destination.node}", failure, "at home") from None
        raise


async def _reservation(home: HomeState, destination: Destination, layout: MemoryLayout) -> Reservation:
    early, home.request.early_reservation = home.request.early_reservation, None
    if early is not None:
        return await early
    streamed, may_precopy = layout.can_stream, not reason_against(home, layout)
    return await reserve(
        home.spec, home.tree.facts, home.request.hints, destination, streamed=streamed, may_precopy=may_precopy
    )


async def hand_over(
    home: HomeState,
    session: HostSession,
    dispatcher: HomeDispatcher,
    source: BodySource,
    freezer: Freezer,
    frozen_at: float,
) -> MoveReport:
    """From FROZEN to AWAY: make a body from `source`, commit, and turn the originals in `freezer` into deputies.

    After a failure the caller must revoke the commit if the state is COMMITTED, and roll back.
    """
    move, report = Move(None, session), MoveReport(home.pid, home.spec.node, session.node)
    for pid in home.pids:
        home.settings.begin(pid)
    with dispatcher.explaining_failures():
        report.bytes = await source.make(move, session, dispatcher)
        check_spare_descriptors()
        home.step(State.READY)
        await home.at("home-ready")
        home.request.cancellation.check()
        with home.switching(session, move, SavedPoint(home, session)):
            await _commit(home, session, dispatcher)
            report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
            become_deputies(home, freezer)
        begin_serving(home)
        await home.at("home-away")
    home.session = session
    return report


async def _commit(home: HomeState, session: HostSession, dispatcher: HomeDispatcher) -> None:
    decide(home, session, State.COMMITTED)
    await home.at("home-committed")
    await send_go(home, session)
    await home.at("home-gone")
    await until_running(home, session, dispatcher)
    await home.at("home-running")


async def _take_frozen(
    home: HomeState, freezer: Freezer, precopy: Precopy, outsider_for: OutsiderFor, session: HostSession
) -> None:
    """Freeze the tree, and take over what it shares with other processes."""
    streamed, converts = session.streamed, session.destination.has_other_registers(home.spec.profile.processor)
    home.record.waits = await freeze_settled(home.pid, freezer, home.tree_locks, converts_registers=converts)
    home.record.freezer = freezer.to_json()
    home.step(State.FROZEN)
    await home.at("home-frozen")
    untrace_frozen(home, freezer)
    until_asleep(freezer.tree)
    check_spare_descriptors()
    found = survey(home.pid, for_move=True)
    if found.reasons == [IN_VFORK] or (streamed and not can_be_streamed(one.facts for one in found.all_processes)):
        raise NotNow(home.pid)
    home.description.survey = _movable(home.pid, found)
    pids = [one.facts.pid for one in found.all_processes]
    if reasons := flag_reasons(pids, precopy.areas):
        raise CannotMove(home.pid, reasons)
    _refuse_for(sandbox_reason(outsider_for, pids, freezer), pids, freezer)
    if has_amx():
        _refuse_for(USES_AMX if is_permitted(pids, freezer) else NO_REASON, pids, freezer)
    home.tree_locks.hold(one.facts.pid for one in home.description.survey.members)
    home.originals.descendants = Descendants.take(home.description.survey, home.tree_locks)
    home.record.members = home.originals.descendants.start_ticks
    home.relays.take(home.description.survey)
    for kind in home.kinds:
        home.holding.enter([kind.holding()])
        kind.inject(freezer)


def _movable(pid: int, found: Survey) -> Survey:
    if found.reasons:
        raise CannotMove(pid, found.reasons)
    return found


def _refuse_for(why: Reason, tree_pids: list[int], freezer: Freezer) -> None:
    """After a check by injected calls: wait until the tree is frozen again, and raise CannotMove if it found `why`."""
    freezer.freeze(FREEZE_TIMEOUT_S)
    until_asleep(tree_pids)
    if why:
        raise CannotMove(tree_pids[0], [why])


async def _after_commit(home: HomeState, session: HostSession, freezer: Freezer, failure: BaseException) -> None:
    """Return if the original may resume after a failed commit.  Otherwise kill it; raises ProcessLost, ProcessGone."""
    if await revoke(home, session):
        return
    if not isinstance(failure, ProcessGone):
        announce_loss(home, WhyLost.MOVE_UNFINISHED(), str(failure) or type(failure).__name__)
    home.close_resources()
    home.settle(State.DEAD)
    _kill_originals(home, freezer)
    if isinstance(failure, ProcessGone):
        raise failure
    raise ProcessLost(home.pid, session.destination.node)


def _kill_originals(home: HomeState, freezer: Freezer) -> None:
    with contextlib.suppress(ProcessLookupError):
        linux_calls.pidfd_send_signal(home.pidfd, signal.SIGKILL)
    home.originals.descendants.kill()
    freezer.thaw()
    freezer.release()


def _undo(home: HomeState, session: HostSession | None, freezer: Freezer) -> None:
    """Roll back to LOCAL: fence off the copy, if there is one, and resume the original."""
    if session is not None:
        close_session(home, session)
    if home.tracing is not None:
        home.tracing.attach_again()
    if freezer.frozen:
        thaw_and_resume(freezer.tree, freezer, home.record.waits)
    remove_parasites(freezer.tree)
    freezer.release()
    home.close_resources()
    home.originals.descendants.close()
    home.record.freezer, home.record.members, home.record.waits = None, {}, []
    if home.state is not State.LOCAL:
        home.settle(State.LOCAL)
