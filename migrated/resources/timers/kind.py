"""Keeps a guest from creating a POSIX timer whose id a restore in place could not reproduce.

Before Linux 6.15 a new timer gets the next number of its process's counter.  The counter of a new deputy begins at 0,
and can be advanced.  That of an original is unknown, and may be ahead of its body's.

Also keeps a guest from moving on while CRIU would lose the overrun count of a timer.
"""

from collections.abc import Container
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import has_waiting_timer, read_status
from migrated.ptrace.posix_timers import SKIPPED_IDS_MAX
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide, Obstacle, Severity
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.wire.messages import Prepare, Section
from omprotocol.bounded_dict import BoundedDict

_COUNTED_MAX: Final = 4096


class TimerIds(Section):
    """Whether home's kernel lets a restore choose the id of a timer."""

    carriers = (Prepare,)
    chooses_timer_ids: bool = True


class TimerCounts:
    """Counts the timers of the processes that have most recently created one.  Pure."""

    def __init__(self, arrived: Container[int]) -> None:
        self._arrived = arrived
        self._counts: BoundedDict[int, int] = BoundedDict(_COUNTED_MAX)

    def admits(self, pid: int) -> bool:
        """The process is about to create a timer.  Returns whether home could reach its id."""
        self._counts[pid] = count = self._counts.get(pid, 0) + 1
        return pid not in self._arrived and count <= SKIPPED_IDS_MAX


class HomeTimers(HomeSide):
    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(TimerIds(kernel_features.has(Feature.TIMER_RESTORE_IDS)))


class PlacerTimers(PlacerSide, HomeTimers):
    """The same for a placed job."""


class GuestTimers(GuestSide):
    syscalls = (Call.TIMER_CREATE,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._counts: TimerCounts | None = None

    def at_barrier(self, arrival: Arrival) -> None:
        if not arrival.prepare.section(TimerIds).chooses_timer_ids:
            self._counts = TimerCounts(set(arrival.host_pids.values()))

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._counts is None or self._counts.admits(int(read_status(call.tid)["Tgid"])):
            return False
        self.guest.recall(listener, call, Cause.PRECAUTION, "create a POSIX timer")
        return True

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        is_waiting = for_dump and any(map(has_waiting_timer, pids))
        return [Obstacle(Why.TIMER_PENDING(), Severity.TRANSIENT)] if is_waiting else []


TIMERS = Resource("timers", home=HomeTimers, guest=GuestTimers, placer=[PlacerTimers], placed=per_job(GuestTimers))
