"""Tells the user, the log and the daemon's counters what the loss of a host has meant for a job."""

import logging

from migrated.home.recovery.terminal import show
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.mfs.server.undo.control import Undone
from migrated.wire.loss_records import LossRecord, report_loss
from omprotocol.durations import rough_duration
from omprotocol.reason import Reason, as_utf8
from omprotocol.recovery_notices import kept_files_notice, pool_end_advice, stuck_pool_notice, why_waiting

_log = logging.getLogger(__name__)


def announce_recovery(home: HomeState, repeated_s: float) -> None:
    """The job runs at home again."""
    node = home.record.node
    _log.warning("process.recovered", extra={"pid": home.pid, "node": node, "repeated_s": round(repeated_s, 1)})
    cause = ""
    if not home.is_given_up:
        report_loss(home.run_dir, LossRecord(home.record.uid, node, is_recovered=True))
        cause = f"node {node} is lost. "
    show(home, f"{cause}Process {home.pid} goes on at home, and repeats {repeated_s:.0f} s of work.")


def announce_failed_recall(home: HomeState, problem: str) -> None:
    """The job waits for a recall.  `problem`: the sentence that says why."""
    ending = f"To end it now and keep its files: kill -9 {' '.join(map(str, home_pids(home)))}"
    show(home, f"process {home.pid} waits on node {home.record.node}. {problem} It goes on when it can. {ending}")


def announce_end_on_host(home: HomeState, problem: str, why: str) -> None:
    """The body is about to be killed.  `problem`: the sentence about its recall.  `why` it cannot wait."""
    show(home, f"process {home.pid} is ended on node {home.record.node}, since {why}. {problem}")


def announce_taken_id(home: HomeState, why: str, number: int) -> None:
    """The job is recalled because of `why`, and another process at home has the id `number`, which it needs."""
    _log.warning("home.recall_waits", extra={"pid": home.pid, "cause": why, "taken_id": number})
    show(
        home,
        f"process {home.pid} waits on node {home.record.node}. It has to come home because {why}, and one of its"
        f" children or threads has the id {number}. It goes on when process {number} at home has ended.",
    )


def announce_rollback(home: HomeState, undone: Undone) -> list[str]:
    """The job's files have been set back, or some of them.  Returns the sentences that its user is shown."""
    notices = [] if undone.directory is None else [kept_files_notice(home.pid, str(undone.directory))]
    for difference in undone.differences:
        _log.warning("recovery.not_exact", extra={"pid": home.pid, "what": str(difference)})
        notices.append(f"The recovery of process {home.pid} is not exact. {difference}.")
    for notice in notices:
        show(home, notice)
    return notices


def announce_loss(home: HomeState, why: Reason, how: str = "no sign of life") -> None:
    """The job is about to be killed.  `why` it cannot be recovered; `how` home knows that the body is gone."""
    node = home.record.node
    facts = {"pid": home.pid, "node": node, "uid": home.record.uid, "why": how, "not_recovered": as_utf8(why)}
    _log.error("process.lost", extra=facts)
    cause = "cannot be recovered"
    if not home.is_given_up:
        report_loss(home.run_dir, LossRecord(home.record.uid, node, is_recovered=False))
        cause = f"was lost with node {node}"
    show(home, f"process {home.pid} {cause}, and is killed: {why}.")
    if home.worker.shares_semaphores:
        advice = pool_end_advice(home.tree.facts.pgid)
        _log.error("process.pool_stuck", extra={"pid": home.pid, "advice": advice})
        show(home, f"the whole pool of process {home.pid} is now stuck, unless it reports an error. {advice}.")


def announce_end_of_children(home: HomeState) -> None:
    """The root has been killed at home, and its children cannot go on."""
    node = home.record.node
    _log.warning("process.children_ended", extra={"pid": home.pid, "node": node})
    show(home, f"the children of process {home.pid} end with it, since node {node} could not stop it in time.")


def announce_wait(home: HomeState, why: Reason) -> None:
    """The job's host is silent, and `why` keeps it from being recovered."""
    node, pids = home.record.node, " ".join(map(str, home_pids(home)))
    _log.warning("process.not_recoverable", extra={"pid": home.pid, "node": node, "why": as_utf8(why)})
    kept_for = rough_duration(home.lease.kept_for_s(now()))
    if home.session is not None and home.session.link.is_closed:
        state, outlook = f"has lost node {node}", f"It waits for {kept_for}."
    else:
        state, outlook = f"waits for node {node}, which is silent", f"It goes on if the node returns within {kept_for}."
    obstacle, ending = why_waiting(home.pid, str(why), why.code), f"To end it now and keep its files: kill -9 {pids}"
    if home.worker.shares_semaphores:
        ending = f"{stuck_pool_notice(home.tree.facts.pgid)}."
    show(home, f"process {home.pid} ({home.tree.facts.comm}) {state}. {obstacle} {outlook} {ending}")


def home_pids(home: HomeState) -> list[int]:
    """The processes that stand for the job at home, its root first."""
    return [home.pid, *home.originals.descendants.members]
