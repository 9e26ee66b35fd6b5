"""Forwards to the body what `renice`, `taskset` or `prlimit` have set on its deputy.

No event announces such a change, so home polls the deputies whenever it grants a lease.  A change during a move
waits for its end, and is then sent to whichever body runs, or is kept by the return.
"""

import contextlib
import logging
import os
import resource
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial

from msgspec.structs import replace

from migrated.core.affinity import granted
from migrated.core.errors import ProcessGone
from migrated.linux.core_pattern import NO_DUMP_LIMIT
from migrated.linux.fork_child import fork_child
from migrated.linux.private_uid import swapped
from migrated.probe.maps import read_status, read_threads
from migrated.probe.sched_attributes import Attributes, SchedulerSettings, read_attributes
from migrated.probe.status import state_of
from migrated.probe.timed_waits import innermost_tid
from migrated.ptrace.fd_state import read_limits
from migrated.ptrace.process_state import BodyState
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_LIMITS_TIMEOUT_S = scaled(1.0)


class SettingsWatch:
    """Detects changes of nice value, CPU affinity and resource limits in the deputies `pids`."""

    def __init__(self, pids: Callable[[], Collection[int]]) -> None:
        self._pids = pids
        self._known = _read(pids())
        self._is_held = False
        self.needs_home = False
        """Whether the last call of `changes` has left out a limit that only a return can give the body."""

    def begin(self, pid: int, passed_on: SchedulerSettings | None = None) -> None:
        """The body of `pid` has the settings `passed_on`; by default those that the process at home has now."""
        self._known |= _read([pid]) if passed_on is None else {pid: passed_on}

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Within the block, `changes` leaves all for later."""
        self._is_held = True
        try:
            yield
        finally:
            self._is_held = False

    def changes(self) -> dict[int, SchedulerSettings]:
        """The changes since the last call, by PID.

        Those of a deputy in a ptrace stop are left for later: they may be a restore's, which an abort takes back.
        """
        self.needs_home = False
        if self._is_held:
            return {}
        before, self._known = self._known, _read(self._pids())
        for pid, now in self._known.items():
            if before.get(pid, now) != now and state_of(pid) == "t":
                self._known[pid] = before[pid]
            elif left := _only_at_home(before.get(pid, now), now):
                self._known[pid], self.needs_home = replace(now, limits=now.limits | left), True
        found = {pid: _changed(before.get(pid, now), now) for pid, now in self._known.items()}
        return {pid: one for pid, one in found.items() if one != SchedulerSettings()}

    def keep_in(self, states: Iterable[BodyState]) -> None:
        """Before a restore in place: have it set only the nice value and the limits that the body itself has changed.

        Whatever has not been passed on then stays, and so does what is set while the restore runs.
        """
        for state in states:
            for pid, now in _read(self._known.keys() & {state.pid}).items():
                changed, main = _changed(self._known[pid], now), state.threads[0]
                if changed.nice is not None or main.nice == now.nice:
                    main.nice = None
                limits = dict(state.limits)
                for number, limit in changed.limits.items():
                    is_raised = limit[1] > self._known[pid].limits[number][1]
                    limits[number] = limit if is_raised else _within(limit, limits[number][1])
                state.limits = {number: limit for number, limit in limits.items() if limit != now.limits[number]}

    def keep_processors_in(self, attributes: Mapping[int, Attributes]) -> None:
        """The same for the affinities of the threads, just before the restore sets them."""
        for pid, now in _read(self._known).items():
            for tid in _changed(self._known[pid], now).processors.keys() & attributes.keys():
                attributes[tid].processors = read_attributes([pid]).get(tid, attributes[tid]).processors


def _read(pids: Iterable[int]) -> dict[int, SchedulerSettings]:
    found = {}
    for pid in pids:
        with contextlib.suppress(ProcessGone, ProcessLookupError):  # it has ended, which is handled elsewhere
            processors = {tid: sorted(os.sched_getaffinity(tid)) for tid in read_threads(pid)}
            found[pid] = SchedulerSettings(os.getpriority(os.PRIO_PROCESS, pid), processors, read_limits(pid))
    return found


def apply_settings(bodies: Mapping[int, int], changes: Mapping[int, SchedulerSettings]) -> None:
    """On the host: apply `changes`.  `bodies`: PID at home -> PID on this machine.  Blocks for some milliseconds."""
    for pid, settings in changes.items():
        try:
            if pid in bodies:
                _apply(bodies[pid], settings)
        except ProcessGone, ProcessLookupError, FileNotFoundError:
            continue  # it has ended here, and home will hear of it
        except OSError as error:
            _log.warning("guest.not_steered", extra={"pid": pid, "why": error.strerror})


def _changed(before: SchedulerSettings, now: SchedulerSettings) -> SchedulerSettings:
    def differing[Value](old: Mapping[int, Value], new: Mapping[int, Value]) -> dict[int, Value]:
        return {key: value for key, value in new.items() if old.get(key, value) != value}

    nice = None if now.nice == before.nice else now.nice
    return SchedulerSettings(nice, differing(before.processors, now.processors), differing(before.limits, now.limits))


def _only_at_home(before: SchedulerSettings, now: SchedulerSettings) -> dict[int, tuple[int, int]]:
    """The former values of the changed limits that cannot be passed on.

    A host raises no hard limit, and its kernel counts only the CPU time on its own node.
    """
    return {
        number: before.limits[number]
        for number, (_, hard) in _changed(before, now).limits.items()
        if number == resource.RLIMIT_CPU or hard > before.limits[number][1]
    }


def _apply(body: int, settings: SchedulerSettings) -> None:
    if settings.nice is not None:
        os.setpriority(os.PRIO_PROCESS, body, settings.nice)
    here = os.sched_getaffinity(0)
    for tid in read_threads(body) if settings.processors else ():
        if (wanted := settings.processors.get(innermost_tid(f"/proc/{tid}"))) is not None:
            os.sched_setaffinity(tid, granted(wanted, here))
    if settings.limits:
        status = read_status(body)
        uid, gid = (int(status[ids].split()[0]) for ids in ("Uid", "Gid"))
        fork_child("limits", set(), partial(_set_limits, body, uid, gid, settings.limits)).kill(_LIMITS_TIMEOUT_S)


def _set_limits(body: int, uid: int, gid: int, limits: Mapping[int, tuple[int, int]]) -> int:
    """Set the body's resource limits.  Runs in a child, as root without CAP_SYS_RESOURCE needs the body's real IDs.

    Hard limits are never raised: this node may have its own reason for a lower limit than home's.
    """
    os.setresgid(gid, -1, -1)
    os.setresuid(swapped(uid), -1, -1)
    present = read_limits(body)
    for number, wanted in limits.items():
        if number == resource.RLIMIT_CORE and present[number][0] == NO_DUMP_LIMIT:
            continue  # see policies/core_dumps.py
        soft, hard = _within(wanted, present[number][1])
        resource.prlimit(body, number, (soft, hard))
    return 0


def _within(limit: tuple[int, int], hard: int) -> tuple[int, int]:
    return min(limit[0], hard), min(limit[1], hard)
