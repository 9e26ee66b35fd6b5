"""Tells the user, the log and the daemon's counters what the loss of a host has meant for a job."""

from __future__ import annotations

import logging

from migrated.home.state import HomeState
from migrated.wire.loss_records import LossRecord, report_loss
from omprotocol.reason import Reason, as_utf8

_log = logging.getLogger(__name__)


def announce_recovery(home: HomeState, repeated_s: float) -> None:
    """The job runs at home again."""
    node = home.record.node
    _log.warning("process.recovered", extra={"pid": home.pid, "node": node, "repeated_s": round(repeated_s, 1)})
    report_loss(home.run_dir, LossRecord(home.record.uid, node, is_recovered=True))
    _show(home, f"node {node} is lost. Process {home.pid} goes on at home, and repeats {repeated_s:.0f} s of work.")


def announce_loss(home: HomeState, why: Reason, how: str = "no sign of life") -> None:
    """The job is about to be killed.  `why` it cannot be recovered; `how` home knows that the body is gone."""
    node = home.record.node
    _log.error("process.lost", extra={"pid": home.pid, "node": node, "why": how, "not_recovered": as_utf8(why)})
    report_loss(home.run_dir, LossRecord(home.record.uid, node, is_recovered=False))
    _show(home, f"process {home.pid} was lost with node {node}, and is killed: {why}.")


def announce_wait(home: HomeState, why: Reason) -> None:
    """The job would be recovered by now, were it not for `why`."""
    node = home.record.node
    _log.warning("process.not_recoverable", extra={"pid": home.pid, "node": node, "why": as_utf8(why)})
    _show(home, f"process {home.pid} waits for node {node}, which is silent. It cannot be recovered: {why}.")


def _show(home: HomeState, text: str) -> None:
    """Write to the job's terminal, if it has one.  Its pipes and files must get nothing that it has not written."""
    if (terminal := home.relays.terminal) is not None and terminal.sink is not None:
        printable = "".join(character if character.isprintable() else "?" for character in text)
        terminal.sink.give(f"\r\nopenMosix: {printable}\r\n".encode())
