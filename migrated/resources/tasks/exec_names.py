"""A body that executes another program or renames itself: the guest looks for that, and its deputy follows."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping

import msgspec

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import Names, read_names, show_names
from migrated.deputy.create import Hollow
from migrated.linux.procfs import read_stat_line
from migrated.probe.maps import as_process_gone
from omprotocol.errors import MosixError
from omprotocol.rhythm import BEAT_S, next_beat

_log = logging.getLogger(__name__)
_LOOK_S = 2 * BEAT_S
_ARGUMENTS = slice(45, 49)
"""Where arguments and environment lie, among the fields of /proc/PID/stat after the name."""


class Named(msgspec.Struct, tag="Named", tag_field="t"):
    """The guest: the body of `pid` has these names; told at its arrival, too."""

    pid: int
    names: Names


async def tell_names(
    bodies: Callable[[], Mapping[int, int]], family: Callable[[], Collection[int]], post: Callable[[Named], None]
) -> None:
    """At the guest, until cancelled.  `bodies`: PIDs at home -> those on this machine; `family`: the latter of all who
    live in the jail.
    """
    told: dict[int, tuple[bytes, list[str]]] = {}
    while True:
        await next_beat(_LOOK_S)
        for pid, host_pid in bodies().items():
            with contextlib.suppress(ProcessGone):  # its end is told by others
                with as_process_gone(host_pid):
                    name, fields = read_stat_line(host_pid)
                signs = name, fields[_ARGUMENTS]
                if told.get(pid) != signs and host_pid in family():  # a stranger may have got its number
                    # In a thread: the body may hold its memory while it waits for home's files.
                    post(Named(pid=pid, names=await asyncio.to_thread(read_names, host_pid)))
                    told[pid] = signs


class HomeNames:
    """What the deputies of one family are to show; `hollows`: those by PID, `pids`: all who have or will get one."""

    def __init__(self, hollows: Callable[[], Mapping[int, Hollow]], pids: Callable[[], Collection[int]]) -> None:
        self._hollows = hollows
        self._pids = pids
        self._wanted: dict[int, Names] = {}

    def hear(self, named: Named) -> None:
        """Keep it for the next `show`."""
        if named.pid in self._pids():
            self._wanted[named.pid] = named.names.cut()

    def show(self) -> None:
        """Have the deputies follow.  Only while the originals are deputies; blocks for a millisecond for each."""
        for pid, hollow in self._hollows().items():
            try:
                if pid in self._wanted:
                    show_names(hollow, self._wanted[pid])
            except ProcessGone:
                del self._wanted[pid]
            except (OSError, MosixError) as error:
                _log.warning("names.not_shown", extra={"pid": pid, "why": str(error)})
