"""Polls the shims of migrated processes every few seconds for the CPU time they get on their hosts.

Queries are bounded in number and duration; a shim that does not answer is skipped.
"""

from __future__ import annotations

import asyncio

from balancer.events import AwaySample
from omdiscd.admin.interfaces import MigrationControl, ProcessAway

EVERY_S = 3.0
MAX_ASKED = 64
"""Processes queried per round; any others get their turn in later rounds."""
MAX_AT_ONCE = 8


class AwayWatch:
    """`run` polls the shims; `samples` returns the latest answers for each tick."""

    def __init__(self, migration: MigrationControl) -> None:
        self._migration = migration
        self._known: dict[int, AwaySample] = {}
        self._last_pid = 0

    def samples(self) -> tuple[AwaySample, ...]:
        """One sample per migrated process, holding its host's last report unless it has moved since."""
        there = {entry.pid: entry.node for entry in self._migration.away()}
        self._known = {pid: known for pid, known in self._known.items() if there.get(pid) == known.node}
        return tuple(self._known.get(pid, AwaySample(pid, node, is_known=False)) for pid, node in there.items())

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            await self.ask()
            await asyncio.sleep(EVERY_S)

    async def ask(self) -> None:
        """Poll one round. A shim that does not answer delays it by at most its timeout."""
        away = sorted(self._migration.away(), key=lambda entry: (entry.pid <= self._last_pid, entry.pid))[:MAX_ASKED]
        if not away:
            return
        self._last_pid = away[-1].pid
        slots = asyncio.Semaphore(MAX_AT_ONCE)
        async with asyncio.TaskGroup() as asking:
            for entry in away:
                asking.create_task(self._ask_one(entry, slots), name=f"usage of {entry.pid}")

    async def _ask_one(self, entry: ProcessAway, slots: asyncio.Semaphore) -> None:
        async with slots:
            usage = await self._migration.usage(entry.pid)
        if usage is not None:
            self._known[entry.pid] = AwaySample(entry.pid, entry.node, usage.cpu_s, usage.run_delay_s)
