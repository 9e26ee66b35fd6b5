"""Makes room in a deputy's descriptor table for the body's descriptors, during a restore in place.

The body may use the numbers of the deputy's own descriptors, or numbers above the soft limit with which it left.  If it
uses nearly all below the hard limit, that is raised for the time of the restore, which needs CAP_SYS_RESOURCE.
"""

import contextlib
import itertools
import os
import resource
import struct
from collections.abc import Collection
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.linux.syscalls import CAP_SYS_RESOURCE, has_capability
from migrated.ptrace.fd_state import read_limits
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_TEMPORARY_FDS: Final = 16
"""How many numbers above the highest one a restore may need."""


class DescriptorRoom:
    """For one deputy.  `present`: its descriptors other than its own.  `wanted`: those of the body.

    The methods take its prepared main thread, and raise OSError or ProcessGone.
    """

    def __init__(self, pid: int, deputy: Deputy, present: Collection[int], wanted: Collection[int]) -> None:
        self._deputy = deputy
        used = {*present, *wanted, *deputy.own_fds}
        free = (fd for fd in itertools.count() if fd not in used)
        self._spares = {fd: next(free) for fd in sorted(deputy.own_fds) if fd in wanted}
        self._moved: dict[int, int] = {}
        self._limit = soft, hard = read_limits(pid)[resource.RLIMIT_NOFILE]
        needed = max((*present, *wanted, *self._spares.values()), default=0) + _TEMPORARY_FDS + 1
        self._ceiling = hard if needed <= hard else max(hard, min(needed, _highest_limit()))
        self._needs_higher_limit = soft < min(needed, self._ceiling)
        self.in_the_way = [fd for fd, spare in self._spares.items() if spare >= self._ceiling]
        """The deputy's own descriptors for which no other number is left."""

    def make(self, main: Tracee) -> Deputy:
        """Returns the deputy's record with the numbers that its own descriptors have now."""
        if self._ceiling > self._limit[1]:
            resource.prlimit(main.tid, resource.RLIMIT_NOFILE, (self._ceiling, self._ceiling))
        elif self._needs_higher_limit:
            self._set_limit(main, self._ceiling, self._ceiling)
        for fd, spare in self._spares.items():
            main.call(Call.DUP3, fd, spare, os.O_CLOEXEC)
            self._moved[fd] = spare
            main.call(Call.CLOSE, fd)
        names = ("deputy_fd", "shim_fd", "signal_fd")
        numbers = {name: getattr(self._deputy, name) for name in names}
        return replace(self._deputy, **{name: self._moved.get(fd, fd) for name, fd in numbers.items()})

    def restore_limit(self, main: Tracee) -> None:
        """Call this once the body's descriptors are in place."""
        if self._needs_higher_limit:
            self._set_limit(main, *self._limit)

    def undo(self, main: Tracee) -> None:
        """After a failed restore: give the deputy's own descriptors their former numbers."""
        while self._moved:
            fd, spare = self._moved.popitem()
            main.call(Call.DUP3, spare, fd, os.O_CLOEXEC)
            main.call(Call.CLOSE, spare)
        with contextlib.suppress(InjectedCallFailed):  # it has got the body's lower hard limit
            self.restore_limit(main)

    def _set_limit(self, main: Tracee, soft: int, hard: int) -> None:
        main.write(self._deputy.stack, struct.pack("=2Q", soft, hard))
        main.call(Call.PRLIMIT64, 0, resource.RLIMIT_NOFILE, self._deputy.stack, 0)


def _highest_limit() -> int:
    """The highest hard limit that this process can give to another; 0 if it cannot raise one."""
    return int(Path("/proc/sys/fs/nr_open").read_bytes()) if has_capability(CAP_SYS_RESOURCE) else 0
