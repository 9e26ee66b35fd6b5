"""Processes that are stopped when their tree leaves home.  Deputy and body both stay stopped, and continue together.

A SIGCONT that arrives during the move leaves no pending signal in a process without a handler, and CRIU undoes it by
stopping again every process that it found stopped.  So the SIGCONT is sent a second time.
"""

import signal
from collections.abc import Iterable

from migrated.deputy.stops import repeat_sigcont
from migrated.home.state import HomeState
from migrated.probe.status import state_of
from migrated.probe.thread_activity import until_asleep


def stopped_of(home: HomeState) -> list[int]:
    """The PIDs that were stopped at the last survey."""
    return [one.facts.pid for one in home.tree.all_processes if one.facts.state == "T"]


def after_dump(stopped: Iterable[int]) -> None:
    """Send SIGCONT again to those of the `stopped` processes that were continued during the dump.

    Blocks until they have settled after CRIU's detach.  They stay frozen.
    """
    for pid in stopped:
        until_asleep([pid])
        if state_of(pid) == "S":
            repeat_sigcont(pid)


def after_deputies_made(home: HomeState) -> None:
    """Record which bodies were restored stopped, and repeat any SIGCONT that came too late for the images."""
    stop_states, deputies = home.originals.stop_states, home.deputies
    for pid in home.description.stopped_in_image & deputies.keys():
        stop_states[pid].body(stopped=True)
        (home.originals.pending if pid == home.pid else home.originals.descendants.members[pid].pending).forget_stops()
        if not deputies[pid].was_stopped and signal.SIGCONT not in deputies[pid].pending:
            repeat_sigcont(pid)
