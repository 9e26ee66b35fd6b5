"""Polls the shims of migrated processes every few seconds for the CPU time they get on their hosts.

The workers of pools are polled more often, because one of them can hold up all the others.
Queries are bounded in number and duration; a shim that does not answer is skipped.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable

import msgspec

from balancer.events import AwaySample, LockSample
from migrated.core.lock_use import LockUse
from omdiscd.admin.interfaces import MigrationControl, ProcessAway
from omprotocol.rhythm import next_beat

EVERY_S = 3.0
WORKERS_EVERY_S = 0.5
MAX_ASKED = 64
"""Processes queried per round; any others get their turn in later rounds."""
MAX_AT_ONCE = 8


class AwayWatch:
    """`run` polls the shims; `samples` returns the latest answers for each tick.

    `serving_s` returns the CPU time of a process's home shim, or None.
    """

    def __init__(
        self, migration: MigrationControl, serving_s: Callable[[ProcessAway], Awaitable[float | None]] | None = None
    ) -> None:
        self._serving_s = serving_s
        self._read_at: dict[int, float] = {}
        self._migration = migration
        self._known: dict[int, AwaySample] = {}
        self._workers: set[int] = set()
        self._placed: set[int] = set()
        self._last_pid = 0

    def add_placed(self, pid: int) -> None:
        """Poll a placed worker too.  Other placed jobs are mostly too short for that."""
        self._placed.add(pid)

    def samples(self) -> tuple[AwaySample, ...]:
        """One sample per migrated process, holding its host's last report unless it has moved since."""
        there = {entry.pid: entry.node for entry in self._migrated()}
        self._known = {pid: known for pid, known in self._known.items() if there.get(pid) == known.node}
        self._read_at = {pid: self._read_at[pid] for pid in self._known}
        self._workers &= self._known.keys()
        self._placed &= there.keys()
        now = time.monotonic()
        return tuple(
            msgspec.structs.replace(self._known[pid], age_s=now - self._read_at[pid])
            if pid in self._known
            else AwaySample(pid, node, is_known=False)
            for pid, node in there.items()
        )

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            await self.ask()
            for _ in range(round(EVERY_S / WORKERS_EVERY_S) - 1):
                await next_beat(WORKERS_EVERY_S)
                await self._ask_all([entry for entry in self._migrated() if self._may_be_worker(entry.pid)][:MAX_ASKED])
            await next_beat(WORKERS_EVERY_S)

    async def ask(self) -> None:
        """Poll one round. A shim that does not answer delays it by at most its timeout."""
        away = sorted(self._migrated(), key=lambda entry: (entry.pid <= self._last_pid, entry.pid))[:MAX_ASKED]
        if away:
            self._last_pid = away[-1].pid
            await self._ask_all(away)

    def _may_be_worker(self, pid: int) -> bool:
        return pid in self._workers or pid not in self._known

    async def _ask_all(self, away: list[ProcessAway]) -> None:
        slots = asyncio.Semaphore(MAX_AT_ONCE)
        async with asyncio.TaskGroup() as asking:
            for entry in away:
                asking.create_task(self._ask_one(entry, slots), name=f"usage of {entry.pid}")

    def _migrated(self) -> list[ProcessAway]:
        return [entry for entry in self._migration.away() if not entry.is_placed or entry.pid in self._placed]

    async def _ask_one(self, entry: ProcessAway, slots: asyncio.Semaphore) -> None:
        async with slots:
            usage = await self._migration.usage(entry.pid)
            read_at = time.monotonic()
            if entry.is_placed:
                serving_s = usage.serving_s if usage is not None else None
            else:
                serving_s = await self._serving_s(entry) if self._serving_s is not None else 0.0
        if usage is not None:
            self._read_at[entry.pid] = read_at
            self._known[entry.pid] = AwaySample(
                entry.pid,
                entry.node,
                usage.cpu_s + sum(cpu_s for cpu_s, _ in usage.descendants.values()),
                usage.run_delay_s,
                serving_s=serving_s or 0.0,
                has_children=not usage.descendants.keys() <= set(entry.members),
                rss_bytes=usage.tree_bytes or usage.rss_bytes + usage.swap_bytes,
                locks=_lock_sample(usage.locks) if serving_s is not None else None,
                descendants=frozenset(usage.descendants),
                is_placed=entry.is_placed,
            )
            if usage.locks is not None:
                self._workers.add(entry.pid)


def _lock_sample(use: LockUse | None) -> LockSample | None:
    return None if use is None or use.cpu_s is None else LockSample(use.turns, use.held_s, use.cpu_s)
