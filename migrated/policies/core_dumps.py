"""Keeps a guest's core dump from the program that its host's core_pattern names, such as systemd-coredump.

The kernel starts that program whatever RLIMIT_CORE says, unless the limit is 1.  So on such a host a guest has that
limit.  Its own stays with its deputy, and it comes home before it reads or changes it.  No limit keeps a dump from a
socket (Linux 6.16), so a host whose pattern names one takes no guests.  Source: fs/coredump.c of Linux.
"""

import contextlib
import resource
from collections.abc import AsyncIterator
from typing import Final

from migrated.core.recall import Cause
from migrated.core.syscall_table import numbers_of
from migrated.core.x86 import Call
from migrated.images.image import edit_core
from migrated.images.processes import core_path, tasks
from migrated.linux.core_pattern import NO_DUMP_LIMIT, core_pattern, has_core_program
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import read_status
from migrated.ptrace.fd_state import read_limits
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide, Obstacle, Severity
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job

_CHANGED: Final = Obstacle("it has changed its limit on core dumps since it left home", Severity.LASTING)
(_GETRLIMIT,) = numbers_of("getrlimit")


class GuestCoreDumps(GuestSide):
    syscalls = numbers_of("getrlimit setrlimit prlimit64")

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._is_replaced = self._is_changed = False
        if core_pattern().startswith("@"):
            raise ValueError("this node's kernel.core_pattern names a socket, which would get its memory in a crash")

    async def before_body(self, arrival: Arrival) -> None:
        if arrival.images_dir is not None and has_core_program():
            _replace_limits(arrival.images_dir)

    def at_barrier(self, arrival: Arrival) -> None:
        """An earlier host may have replaced the limit too."""
        limits = (read_limits(pid).get(resource.RLIMIT_CORE, (0, 0)) for pid in self.guest.jail.pids())
        self._is_replaced = any(soft == NO_DUMP_LIMIT for soft, _ in limits)
        self._is_changed = False  # CRIU has set the limits

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        is_prlimit = call.number == Call.PRLIMIT64
        is_of_core = call.integer(1 if is_prlimit else 0) == resource.RLIMIT_CORE
        if not is_of_core or int(read_status(call.tid)["Tgid"]) not in self.guest.jail.pids():  # or it is CRIU's
            return False
        if self._is_replaced:
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "use its limit on core dumps")
        else:
            self._is_changed |= bool(call.words[2]) if is_prlimit else call.number != _GETRLIMIT
        return self._is_replaced

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        return [_CHANGED] if for_dump and self._is_changed else []

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        for state in (departure.states or {}).values() if self._is_replaced else ():
            del state.limits[resource.RLIMIT_CORE]
        yield


def _replace_limits(images_dir: str) -> None:
    for task in tasks(images_dir):
        with edit_core(core_path(images_dir, task.pid)) as core:
            if core.tc.rlimits.rlimits:  # a zombie has none
                limit = core.tc.rlimits.rlimits[resource.RLIMIT_CORE]
                limit.cur = limit.max = NO_DUMP_LIMIT


CORE_DUMPS = Resource("core_dumps", guest=GuestCoreDumps, placed=per_job(GuestCoreDumps))
