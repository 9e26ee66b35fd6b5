"""Reports changes of a body's name and command line to home."""

from __future__ import annotations

import asyncio
import contextlib

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import read_names
from migrated.linux.procfs import read_stat_line
from migrated.probe.maps import as_process_gone
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.names.messages import NamesChanged
from omprotocol.rhythm import BEAT_S

_POLL_S = 2 * BEAT_S


class GuestNames(GuestSide):
    """Polls the names of the processes that have deputies."""

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._bodies: dict[int, int] = {}
        """PID at home -> PID on this machine."""

    def at_barrier(self, arrival: Arrival) -> None:
        present = arrival.host_pids
        self._bodies = {pid: present[pid] for pid in (self.guest.spec.pid, *arrival.prepare.members) if pid in present}

    async def run(self) -> None:
        reported: dict[int, tuple[bytes, int, int, int, int]] = {}
        while True:
            await self.guest.idle.next_poll(_POLL_S)
            for pid, host_pid in self._bodies.items():
                with contextlib.suppress(ProcessGone):  # its exit is reported elsewhere
                    with as_process_gone(host_pid):
                        stat = read_stat_line(host_pid)
                    fingerprint = stat.name, stat.arg_start, stat.arg_end, stat.env_start, stat.env_end
                    if (
                        reported.get(pid) != fingerprint and host_pid in self.guest.jail.pids()
                    ):  # the PID may have been reused
                        # In a thread: the body may hold its mmap lock while it waits for home's files.
                        self.guest.link.post(NamesChanged(pid=pid, names=await asyncio.to_thread(read_names, host_pid)))
                        reported[pid] = fingerprint
