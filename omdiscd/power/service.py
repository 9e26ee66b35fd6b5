"""Holds off automatic suspend while the node works for the cluster, but not the suspend that its owner asks for.

logind has no lock for that.  GNOME ignores an `idle` lock, and KDE stops locking the screen for it.  A `sleep` lock
stops every desktop, but also the owner's "Suspend": logind gets the same request in both cases.  What differs is that
the owner has just touched the machine.  So the daemon holds a `sleep` lock only while there is no input.
"""

import asyncio
import logging
import math
import time
from pathlib import Path
from typing import Literal

from migrated.linux.systemd_scopes import has_systemd
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.power.inhibitor import SleepInhibitor
from omdiscd.power.input_devices import InputDevices
from omdiscd.power.supply import is_on_battery
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)
POLL_S = 4.0
QUIET_S = 30.0
"""How long after the last input the lock is taken again.  No desktop offers to suspend after less than a minute."""
LINGER_S = 30.0
"""How long the lock outlasts the last job, so that it covers the gaps in a batch of short jobs."""
RETRY_S = 30.0


class KeepAwake:
    """Implements the `setting` [balancing] keep_awake for `node`.  `root` contains dev/ and sys/."""

    def __init__(
        self, node: int, migration: MigrationControl, setting: bool | Literal["always"], root: Path = Path("/")
    ) -> None:
        self._node = node
        self._migration = migration
        self._setting = setting
        self._root = root
        self._worked_at_s = -math.inf

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """The service has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Other nodes do not matter here."""

    async def run(self) -> None:
        """Take and release the lock until cancelled."""
        if self._setting and not has_systemd():
            log.info("power.not_kept_awake", extra={"error": "this machine does not run systemd"})
            return
        reported = ""
        while self._setting:
            try:
                if await self._is_needed():
                    await self._inhibit_while_needed()
            except OSError as error:
                if str(error) != reported:
                    log.warning("power.not_kept_awake", extra={"error": (reported := str(error))})
                await asyncio.sleep(RETRY_S)
            await next_beat(POLL_S)

    async def _is_needed(self) -> bool:
        now_s = time.monotonic()
        if self._setting == "always" or self._has_work():
            self._worked_at_s = now_s
        return now_s - self._worked_at_s < LINGER_S and not await asyncio.to_thread(is_on_battery, self._root)

    def _has_work(self) -> bool:
        return bool(self._migration.away()) or any(guest.home != self._node for guest in self._migration.guests())

    async def _inhibit_while_needed(self) -> None:
        inhibitor, devices, touched_at_s = SleepInhibitor(), InputDevices(self._root), -math.inf
        try:
            while True:
                if devices.has_input():
                    await inhibitor.release()  # first of all: the desktop may be acting on the same key or lid
                    touched_at_s = time.monotonic()
                await asyncio.to_thread(devices.renew)
                if not await self._is_needed():
                    return
                if time.monotonic() - touched_at_s < QUIET_S:
                    await next_beat(POLL_S)
                else:
                    await inhibitor.hold()
                    await devices.wait(POLL_S)
        finally:
            try:
                await inhibitor.release()
            finally:
                await inhibitor.release()  # completes a release that was cancelled
                await asyncio.to_thread(devices.close)
