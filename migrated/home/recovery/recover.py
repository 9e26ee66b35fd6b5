"""Recovers a job at home: fences its body, undoes its changes to files, and restores its recovery point.

Until the files are undone, a failure leaves the job waiting for its host.  After that, the job is lost, and its user
finds what the rollback has taken away in the directory that a notice names.
"""

import contextlib
import logging
import time
from functools import partial
from typing import Final

from migrated.core.commit_states import State
from migrated.core.lease import certain_after_s
from migrated.core.reasons.losing import WhyLost
from migrated.home.kind_contexts import KindContexts
from migrated.home.migrate_back import deliver_output
from migrated.home.outcome_query import ask_node
from migrated.home.recovery.notices import announce_recovery, announce_rollback, home_pids
from migrated.home.recovery.obstacles import NoPoint, reason_of
from migrated.home.recovery.point import RecoveryPoint
from migrated.home.remote_session import close_session
from migrated.home.state import HomeState, HostSession
from migrated.linux.clock import now
from migrated.memory.node_memory import free_bytes
from migrated.mfs.server.undo.control import Inexact, UndoFailed, Undone
from migrated.resources.interface.errors import NotInPlace
from migrated.wire.requests import MoveProgress, MoveReport, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.reason import Reason
from omprotocol.recovery_notices import consent_advice

_log = logging.getLogger(__name__)
_PASSING: Final = frozenset({WhyLost.RECOVERY_SIGNALLED.code, WhyLost.RECOVERY_STILL_WRITING.code})
"""The refusals of a rollback that leave the point valid, so that the keeper tries again."""


class NotRecovered(MosixError):
    """The recovery has not begun, and the job goes on waiting; or it has failed, and the job is killed."""

    def __init__(self, home: HomeState, why: Reason, *, is_lost: bool) -> None:
        outcome = "It is lost" if is_lost else f"It goes on waiting for node {home.record.node}"
        super().__init__("not-recovered", f"Process {home.pid} cannot be recovered: {why}. {outcome}.", 255)
        self.because(why)


class NeedsConsent(MosixError):
    """The recovery has not begun, because of these `differences` from an undisturbed run."""

    def __init__(self, home: HomeState, differences: tuple[Reason, ...]) -> None:
        why = WhyLost.RECOVERY_INEXACT()
        text = f"Process {home.pid} cannot be recovered: {why} ({'; '.join(differences)})."
        outcome = f"It goes on waiting for node {home.record.node}. {consent_advice(home.pid)}"
        super().__init__("not-recovered", f"{text} {outcome}", 255)
        self.because(why, *differences)


async def recover(home: HomeState, progress: ReportProgress, *, may_be_inexact: bool) -> MoveReport:
    """Restore the job from its point.  The supervisor must not be running.  `may_be_inexact`: its user says so now.

    On success the state is HOME.  Raises NotRecovered, NeedsConsent or JournalUnwritable; the supervisor must then run
    again.
    """
    session, began = home.session, time.monotonic()
    assert session is not None
    repeated_s = home.points.repeated_s(home.worked_until_s)
    home.step(State.RETURNING)
    home.relays.pause_input()
    recovering = KindContexts()
    try:
        with home.points.sealed():
            point = await _checked_point(home, session)
            point, undone = await _roll_back(home, session, point, may_be_inexact or home.points.terms.may_be_inexact)
            recovering.enter(kind.recovering(session) for kind in home.kinds)
            close_session(home, session)
    except BaseException:
        recovering.close()
        home.settle(State.AWAY)
        if not session.link.is_closed:
            home.resume()
        raise
    notices = announce_rollback(home, undone)
    try:
        with recovering, contextlib.closing(point):
            await progress(MoveProgress("fence"))
            await _until_stopped(home, session)
            await progress(MoveProgress("copy"))
            home.originals.allow_exits()
            is_fed = await point.restore()
    except Exception as error:
        home.settle(State.AWAY)
        home.points.leave(why := _failure(error))
        raise NotRecovered(home, why, is_lost=True) from error
    announce_recovery(home, repeated_s)
    report = MoveReport(home.pid, session.node, home.spec.node, fed=is_fed, repeated_s=repeated_s)
    report.frozen_ms = report.total_ms = (time.monotonic() - began) * 1e3
    report.used_s = home.description.end_stay(home.pid)
    report.terminal, report.notices = home.job_control.device, notices
    return report


async def _checked_point(home: HomeState, session: HostSession) -> RecoveryPoint:
    """Check all that a recovery needs, except for the job's files.  Raises NotRecovered."""
    await home.at("home-recovering")
    if (point := home.points.point) is None or session.undo is None:
        raise NotRecovered(home, home.points.why_none, is_lost=False)
    if session.undo.has_changes(session.job):
        _refuse_if_signalled(home, session, point)
    try:  # these two may pass, so the point stays valid
        await deliver_output(home)
        if point.memory_bytes > free_bytes():
            raise NoPoint(WhyLost.RECOVERY_NO_MEMORY())
    except (NotInPlace, NoPoint) as error:
        raise NotRecovered(home, reason_of(error), is_lost=False) from error
    try:
        if home.points.point is point:
            point.check()
        if why := home.points.why_none:
            raise NoPoint(why)
    except (MosixError, OSError) as error:
        home.points.void(reason_of(error))
        raise NotRecovered(home, reason_of(error), is_lost=False) from error
    return point


def _refuse_if_signalled(home: HomeState, session: HostSession, point: RecoveryPoint) -> None:
    """A job that a signal ends after its rollback would not write its files again.  Raises NotRecovered."""
    signals = point.ending_signals()
    if signo := next((one.signo for one in signals if one.pid == home.pid), 0):
        home.points.leave(why := WhyLost.RECOVERY_ENDED_BY_SIGNAL(signo=signo))
        close_session(home, session)
        raise NotRecovered(home, why, is_lost=True)
    if signals:
        home.points.void(why := WhyLost.VOID_SIGNAL())
        raise NotRecovered(home, why, is_lost=False)


def _why_not_now(home: HomeState, point: RecoveryPoint) -> Reason | None:
    """Signals wait in the deputies meanwhile.  The supervisor forwards them, and the next attempt finds them logged."""
    is_signalled = any(point.is_ended_by(one.pid, one.pending()) for one in home.originals.channels)
    return WhyLost.RECOVERY_SIGNALLED() if is_signalled or home.is_root_dead else home.points.why_none


async def _roll_back(
    home: HomeState, session: HostSession, point: RecoveryPoint, may_be_inexact: bool
) -> tuple[RecoveryPoint, Undone]:
    assert session.undo is not None
    why_not_now = partial(_why_not_now, home, point) if session.undo.has_changes(session.job) else lambda: None
    try:
        undone = await session.undo.roll_back(session.job, home_pids(home), why_not_now, may_be_inexact=may_be_inexact)
    except UndoFailed as error:  # some files may have been set back
        if (taken := home.points.take()) is not None:
            taken.close()
        raise _lost_after_rollback(home, session, _failure(error), error.undone) from error
    if isinstance(undone, Inexact):
        raise NeedsConsent(home, undone.differences)
    if isinstance(undone, Reason):
        if undone.code not in _PASSING:
            home.points.void(undone)
        raise NotRecovered(home, undone, is_lost=False)
    if (taken := home.points.take()) is None:
        raise _lost_after_rollback(home, session, home.points.why_none, undone)
    return taken, undone


def _lost_after_rollback(home: HomeState, session: HostSession, why: Reason, undone: Undone) -> NotRecovered:
    """The body must not go on with files that were set back, and its user must learn where their contents are."""
    home.points.leave(why)
    close_session(home, session)
    announce_rollback(home, undone)
    return NotRecovered(home, why, is_lost=True)


async def _until_stopped(home: HomeState, session: HostSession) -> None:
    """With the link closed: wait until the host says that the body has ended, or its lease has certainly lapsed.

    A placed job shares its lease with others.  Its fence is its own: the file server refuses all its changes.
    """
    await home.at("home-undone")
    left_s = home.lease.answered_at_s + certain_after_s(home.spec.lease_s) - now()
    if left_s > 0 and not session.is_standing:
        await ask_node(home.identity, session.destination, session.migration_id, left_s)


def _failure(error: Exception) -> Reason:
    if isinstance(error, NotInPlace):
        return reason_of(error)
    if not isinstance(error, MosixError | OSError):
        _log.error("recovery.broken", exc_info=error)
    return WhyLost.RECOVERY_FAILED(why=str(error).rstrip("."))
