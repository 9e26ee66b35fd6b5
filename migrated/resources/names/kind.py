"""Keeps a deputy's name and command line equal to its body's, after an exec or a rename."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import Names, read_names, show_names
from migrated.linux.procfs import read_stat_line
from migrated.probe.maps import as_process_gone
from migrated.resources.interface import Arrival, Guest, GuestSide, Home, HomeSide, Resource, Session
from migrated.wire.messages import Message
from omprotocol.errors import MosixError
from omprotocol.rhythm import BEAT_S, next_beat

_log = logging.getLogger(__name__)
_POLL_S = 2 * BEAT_S
_ARGUMENTS = slice(45, 49)
"""The addresses of the arguments and the environment, among the fields of /proc/PID/stat after the name."""


class NamesChanged(Message, tag="Named"):
    """Guest to home: the current name and command line of the body of `pid`.  Also sent after arrival."""

    is_effect = False
    pid: int
    names: Names


class GuestNames(GuestSide):
    """Polls the names of the processes that have deputies."""

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._bodies: dict[int, int] = {}
        """PID at home -> PID on this machine."""

    def restored(self, arrival: Arrival) -> None:
        present = arrival.host_pids
        self._bodies = {pid: present[pid] for pid in (self.guest.spec.pid, *arrival.prepare.members) if pid in present}

    async def run(self) -> None:
        reported: dict[int, tuple[bytes, list[str]]] = {}
        while True:
            await next_beat(_POLL_S)
            for pid, host_pid in self._bodies.items():
                with contextlib.suppress(ProcessGone):  # its exit is reported elsewhere
                    with as_process_gone(host_pid):
                        name, fields = read_stat_line(host_pid)
                    fingerprint = name, fields[_ARGUMENTS]
                    if (
                        reported.get(pid) != fingerprint and host_pid in self.guest.jail.pids()
                    ):  # the PID may have been reused
                        # In a thread: the body may hold its mmap lock while it waits for home's files.
                        self.guest.link.post(NamesChanged(pid=pid, names=await asyncio.to_thread(read_names, host_pid)))
                        reported[pid] = fingerprint


class HomeNames(HomeSide):
    """Makes the deputies show the names of their bodies."""

    handles = (NamesChanged,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._wanted: dict[int, Names] = {}

    def handle(self, message: Message, session: Session) -> None:
        assert isinstance(message, NamesChanged)
        if message.pid in self.home.pids:
            self._wanted[message.pid] = message.names.cut()
        if self.home.is_away:
            self._show()

    def resume(self) -> None:
        self._show()

    def _show(self) -> None:
        """Write the names into the deputies.  Blocks for a millisecond for each."""
        for pid, deputy in self.home.deputies.items():
            try:
                if pid in self._wanted:
                    show_names(deputy, self._wanted[pid])
            except ProcessGone:
                del self._wanted[pid]
            except (OSError, MosixError) as error:
                _log.warning("names.not_shown", extra={"pid": pid, "why": str(error)})


NAMES = Resource("names", home=HomeNames, guest=GuestNames)
