"""Pauses the jobs that would use up the node's memory before they can be moved.

A paused job is a suspended process: `usher` sends it to a node with room.  It resumes here when its growth fits again.
If no job can leave, one always runs, since only its end can free memory.  That one may be waiting for a paused job, so
they get turns when nothing has changed for a while.
"""

from collections.abc import Callable
from typing import Final

from balancer.core_state import CoreState
from balancer.departures import Departures
from balancer.events import Command, HoldProcess, ReleaseProcess, StopPrecopy
from balancer.facts import View
from balancer.memory import GROWING_PER_S, MB, RESERVE
from balancer.processes import TrackedProcess
from balancer.usher import move_held

REACTION_S: Final = 1.0
"""Growth for so long must fit: until a busy node has paused its jobs, and a move has frozen the first of them."""
_RESUMING_S: Final = 2 * REACTION_S
"""A job that resumed with less room would soon be paused again."""
MOVE_BYTES: Final = 64 * MB
"""What the shims and CRIU take during a move."""
PAUSED: Final = "it grows faster than it can be moved, and memory is running out"


def room_to_grow(free_bytes: float, total_bytes: float) -> float:
    """The part of a node's free memory that its jobs may grow into.  May be negative."""
    return free_bytes - RESERVE * total_bytes - MOVE_BYTES


def is_running_out(room_bytes: float, growth_per_s: float) -> bool:
    """Whether growing jobs must be paused now.  `room_bytes`: the result of `room_to_grow`."""
    return growth_per_s >= GROWING_PER_S and growth_per_s * REACTION_S > room_bytes


class Pauses:
    """The paused jobs of one node.  A component of `BalancerCore`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core
        self._pids: list[int] = []  # the one that has waited longest comes first
        self._progress_at = 0.0

    def __contains__(self, pid: int) -> bool:
        tracked = self._core.processes.tracked.get(pid)
        return pid in self._pids and tracked is not None and bool(tracked.held_until)

    def __bool__(self) -> bool:
        return any(pid in self for pid in self._pids)

    @property
    def is_on(self) -> bool:
        """Whether this node pauses jobs.  It does not if none of them could ever leave."""
        core, settings = self._core, self._core.settings
        is_wanted = core.policy.ushers and settings.limits.hold_when_short
        return is_wanted and bool(core.members) and not (settings.stay or settings.lstay)

    def update(
        self, growth_per_s: float, departures: Departures, view_at: Callable[[float], View], now: float
    ) -> list[Command]:
        """Pause and resume jobs after a tick.  `growth_per_s`: that of the whole node, in bytes."""
        core, tracked = self._core, self._core.processes.tracked
        before = self._pids = [pid for pid in self._pids if pid in self]
        self._pids = list(before)
        if not before or departures.pids():
            self._progress_at = now
        commands: list[Command] = []
        room = room_to_grow(core.mem_free(), core.mem_total)
        if not self.is_on:
            for pid in before:
                self._resume(tracked[pid])
        elif is_running_out(room, growth_per_s):
            commands += [StopPrecopy(pid) for pid in departures.pids() if any(map(_grows, core.processes.subtree(pid)))]
            for job in tracked.values():
                if job.pid not in departures and _grows(job) and self._may_pause(job, now):
                    job.growth_per_s, job.held_until = job.recent_growth_per_s(), now + core.settings.move_timeout_s
                    self._pids.append(job.pid)
        elif before:
            self._resume_those_that_fit(room, growth_per_s, departures, now)
        if self._pids and not departures.pids():
            self._ensure_progress(view_at(now), now)
        commands += [HoldProcess(pid, PAUSED, tracked[pid].held_until - now) for pid in self._pids if pid not in before]
        return commands + [ReleaseProcess(pid) for pid in before if pid not in self._pids]

    def _may_pause(self, job: TrackedProcess, now: float) -> bool:
        sample = job.sample
        if sample is None or job.held_until or now < job.may_hold_at:
            return False
        return sample.may_hold and not sample.exempt and (sample.is_freezable or not sample.vetoes)

    def _resume_those_that_fit(self, room: float, growth_per_s: float, departures: Departures, now: float) -> None:
        running_per_s = sum(job.growth_per_s for job in self._running_jobs())
        room -= _RESUMING_S * max(growth_per_s, running_per_s)
        for job in self._largest_first():
            if _RESUMING_S * job.growth_per_s <= room and not departures.is_asking_for(job.pid):
                room -= _RESUMING_S * job.growth_per_s
                self._resume(job)
                self._progress_at = now

    def _ensure_progress(self, view: View, now: float) -> None:
        turn_s = self._core.settings.limits.hold_s
        if now - self._progress_at >= turn_s:
            job = self._core.processes.tracked[self._pids[0]]
            job.may_hold_at, self._progress_at = now + turn_s, now
            self._resume(job)
        elif not self._running_jobs() and move_held(view) is None:
            self._resume(self._largest_first()[0])  # it is the likeliest to have grown to its full size

    def _running_jobs(self) -> list[TrackedProcess]:
        tracked = self._core.processes.tracked.values()
        return [one for one in tracked if not one.held_until and not (one.sample is not None and one.sample.exempt)]

    def _largest_first(self) -> list[TrackedProcess]:
        jobs = [self._core.processes.tracked[pid] for pid in self._pids]
        return sorted(jobs, key=lambda job: -job.sample.rss_bytes if job.sample is not None else 0.0)

    def _resume(self, job: TrackedProcess) -> None:
        job.held_until = 0.0
        self._pids.remove(job.pid)


def _grows(job: TrackedProcess) -> bool:
    return job.recent_growth_per_s() >= GROWING_PER_S
