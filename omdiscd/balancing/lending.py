"""Lending a workstation: guests run at idle priority, and are sent home while the owner uses the machine.

On any node, they are also sent home if they take more than its owner allows.
"""

import asyncio
import logging
import subprocess
import time
from pathlib import Path

from balancer.allowance import NO_USAGE, UNLIMITED, ExcessWatch, GuestUsage, total_of
from balancer.owner import OwnerWatch
from balancer.processes import ProcessTable
from migrated.core.errors import ProcessGone
from migrated.probe.status import descendants
from migrated.probe.tree_memory import used_bytes
from omdiscd.admin.evacuation import MOVES_AT_ONCE
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.balancing.automatic import PART_OF_OPENMOSIX
from omdiscd.balancing.guest_groups import guest_group
from omdiscd.balancing.idle_priority import IdlePriority
from omdiscd.balancing.sampling.sampler import resident_bytes
from omdiscd.balancing.seats import is_seat_in_use
from omdiscd.configuration.sections import BalancingForm
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)
POLL_S = 1.0
RETRY_S = 30.0
"""The delay before another attempt to send away a guest that could not leave."""
SEAT_POLL_S = 2.0
_MEASURING_SHARE = 0.02
"""The part of its time that the daemon may spend on measuring the guests' memory."""


class Lending:
    """Implements lending for `node`. With default settings it only resets priorities left by an earlier daemon."""

    def __init__(self, node: int, form: BalancingForm, migration: MigrationControl, run_dir: Path) -> None:
        self.is_on = form.lend
        self._node = node
        self._migration = migration
        self._owner = OwnerWatch(form.owner_load, form.owner_quiet_s)
        self._priority = IdlePriority(run_dir / "idle-groups")
        self._retry_at: dict[int, float] = {}
        self._is_at_keyboard = False
        self.allowance = form.allowance
        self._excess = ExcessWatch(form.allowance)
        self._excessive: list[int] = []
        self._used_bytes: dict[int, int] = {}

    @property
    def is_owner_active(self) -> bool:
        """Whether the node takes no guests because its owner is using it."""
        return self._owner.is_active

    def refusal_of_guests(self) -> str | None:
        """Why the node takes no guests now, or None."""
        if not self.is_owner_active:
            return None
        return f"Node {self._node} takes no guests: it is a workstation that its owner is using."

    def observe(self, processes: ProcessTable, now: float) -> None:
        """Update the owner's activity from the process table, after a balancer tick."""
        if not self.is_on:
            return
        was_active, demands = self.is_owner_active, self._owner_demands(processes)
        load = sum(demands.values())
        self._owner.observe(load, now, is_at_keyboard=self._is_at_keyboard)
        if self.is_owner_active and not was_active:
            busiest = max(demands, key=demands.__getitem__, default=0)
            signs = {"load": round(load, 2), "busiest_pid": busiest, "at_keyboard": self._is_at_keyboard}
            log.info("lending.owner_active", extra=signs)
        elif was_active and not self.is_owner_active:
            log.info("lending.owner_gone")

    def measure_guests(self, processes: ProcessTable, now: float) -> GuestUsage:
        """What the guests take, if that is limited.  Call it at each tick."""
        if self.allowance == UNLIMITED:
            return NO_USAGE
        guests = {pid: GuestUsage(_demand_of(pid, processes), self._memory_of(pid)) for pid in self._guests()}
        self._excessive = self._excess.leaving(guests, now)
        return total_of(guests)

    def _memory_of(self, guest: int) -> float:
        return self._used_bytes[guest] if guest in self._used_bytes else resident_bytes(guest)

    async def run(self) -> None:
        """Lower the guests' priority or send them home, until cancelled."""
        await asyncio.to_thread(self._priority.reset)
        async with asyncio.TaskGroup() as tasks:
            if self.is_on:
                tasks.create_task(self._watch_seat(), name="keyboard")
            if self.allowance != UNLIMITED:
                tasks.create_task(self._watch_memory(), name="memory of guests")
            if self.is_on or self.allowance != UNLIMITED:
                await self._watch_guests()

    async def _watch_memory(self) -> None:
        while True:
            guests, began = self._guests(), time.monotonic()
            self._used_bytes = dict(zip(guests, await asyncio.to_thread(list, map(used_bytes, guests)), strict=True))
            await asyncio.sleep(min((time.monotonic() - began) / _MEASURING_SHARE, RETRY_S))
            await next_beat(POLL_S)

    async def _watch_seat(self) -> None:
        is_known = True
        while True:
            try:
                self._is_at_keyboard, is_known = await asyncio.to_thread(is_seat_in_use), True
            except (OSError, subprocess.SubprocessError) as error:
                if is_known:
                    log.info("lending.keyboard_not_watched", extra={"error": str(error)})
                self._is_at_keyboard = is_known = False
            await next_beat(SEAT_POLL_S if is_known else RETRY_S)

    def _guests(self) -> list[int]:
        return [guest.pid for guest in self._migration.guests() if guest.home != self._node]

    async def _watch_guests(self) -> None:
        while True:
            guests, now = self._guests(), time.monotonic()
            self._retry_at = {pid: at for pid, at in self._retry_at.items() if at > now and pid in guests}
            unwanted = guests if self.is_owner_active else [pid for pid in guests if pid in self._excessive]
            if leaving := [pid for pid in unwanted if pid not in self._retry_at]:
                if not self.is_owner_active:
                    log.info("lending.over_limit", extra={"pids": leaving})
                # At idle priority on a busy machine a guest would stay frozen for minutes while it is saved.
                await asyncio.to_thread(self._priority.reset)
                slots = asyncio.Semaphore(MOVES_AT_ONCE)
                await asyncio.gather(*(self._send_home(pid, slots) for pid in leaving))
            elif self.is_on:
                await asyncio.to_thread(self._priority.lower, guests)
            await next_beat(POLL_S)

    async def _send_home(self, pid: int, slots: asyncio.Semaphore) -> None:
        async with slots:
            try:
                await self._migration.send_guest(pid, "home", cause="owner" if self.is_owner_active else "limit")
            except (MosixError, OSError) as error:
                log.warning("lending.guest_stays", extra={"pid": pid, "error": str(error)})
        self._retry_at[pid] = time.monotonic() + RETRY_S

    def _owner_demands(self, processes: ProcessTable) -> dict[int, float]:
        """The CPU demand by PID of everything but guests, their descendants and openMosix itself."""
        # A process of this node that came home as a guest of its own node is the owner's, too.
        own_groups = {None, *(guest_group(one.pid) for one in self._migration.guests() if one.home == self._node)}
        return {
            pid: tracked.demand
            for pid, tracked in processes.tracked.items()
            if tracked.home == self._node
            and (sample := tracked.sample) is not None
            and not sample.yields
            and sample.exempt != PART_OF_OPENMOSIX
            and guest_group(pid) in own_groups
        }


def _demand_of(guest: int, processes: ProcessTable) -> float:
    try:
        tree = [guest, *descendants(guest)]
    except ProcessGone:
        return 0.0
    return sum(processes.tracked[pid].demand for pid in tree if pid in processes.tracked)
