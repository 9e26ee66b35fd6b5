"""The sampling loop: every ten seconds, all nodes' loads, migrations and starts, and process lists in rotation.

If the daemon or the disk fails, the only consequences are a gap in the history and one line in the log.
"""

import asyncio
import logging
import sqlite3
import time
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from omprotocol.errors import MosixError
from omprotocol.node_activity import NodeEvent
from omprotocol.process_rows import ProcessLook, as_plain, local_pids
from openmosixview.collector.reading import span
from openmosixview.collector.writing import (
    STEPS_S,
    add_moves,
    add_processes,
    add_samples,
    add_starts,
    drop_oldest,
    is_at_largest_size,
    seen_moves,
    thin,
)
from openmosixview.control_client import ControlClient
from openmosixview.core.cluster_figures import cluster_figures

log = logging.getLogger(__name__)

ASIDE_S = 3.0
"""Timeout for fetching each of migrations, starts and processes. Together they must not delay the next sample."""
NODES_PER_SAMPLE = 8
"""The daemon asks every node for its starts, so in a larger cluster they are fetched less often."""
PROCESSES_S = 60
"""The time between snapshots of a node. One whose programs are being placed is due at every sample."""
TOLD_PROCESSES = 20
"""Processes recorded per snapshot of another node: migrated ones first, then the busiest."""
THIN_EVERY = 180
CURSOR = ("life", "serial")
KEPT_FIELDS = (
    "pid", "user", "node", "nmigs", "state", "nice", "cpu_percent", "rss_bytes", "time_s", "command", "guest", "jail_of"
)  # fmt: skip


class HistorySampler:
    """Takes samples and writes them to one history database. `clock` returns Unix time in seconds."""

    def __init__(
        self, client: ControlClient, connection: sqlite3.Connection, clock: Callable[[], float] = time.time
    ) -> None:
        self.failure = ""
        self._client = client
        self._connection = connection
        self._clock = clock
        self._process_reader = ProcessLook()
        self._processes_at: dict[int, int] = {}
        self._placing: set[int] = set()
        self._count = 0

    async def run(self) -> None:
        """Sample at every multiple of the sampling interval, until cancelled."""
        while True:
            await self.sample()
            step = STEPS_S[0]
            await asyncio.sleep(step - self._clock() % step)

    async def sample(self) -> None:
        """Take one sample. An error is logged and stored in `failure` instead of being raised."""
        t = int(self._clock()) // STEPS_S[0] * STEPS_S[0]
        try:
            table = cluster_figures(await self._client.request("node.table", {"heard": True}))
            self._write(add_samples, t, table["nodes"])
            await self._moves()
            if self._count % (len(table["nodes"]) // NODES_PER_SAMPLE + 1) == 0:
                await self._starts()
            await self._processes(t, table["own_node"], [row["node"] for row in table["nodes"] if row["up"]])
            if self._count % THIN_EVERY == THIN_EVERY - 1:
                self._write(thin, t)
        except (MosixError, sqlite3.Error, OSError, KeyError, TypeError, ValueError) as error:
            self._failed(str(error))
        else:
            if self.failure:
                log.warning("samples are taken again")
            self.failure = ""
        self._count += 1

    def _write(self, statement: Callable[..., None], *args: Any) -> None:
        try:
            statement(self._connection, *args)
        except sqlite3.OperationalError as error:
            # Drop old samples only if the database has reached its size limit, not if the disk is full.
            is_full = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
            if not is_full or not is_at_largest_size(self._connection) or not drop_oldest(self._connection):
                raise
            statement(self._connection, *args)

    async def _moves(self) -> None:
        seen = seen_moves(self._connection)
        answers = (await self._client.request("moves", {"seen": seen}, timeout_s=ASIDE_S)).get("nodes", {})
        changed = {node: new for node, new in answers.items() if seen.get(node) != {name: new[name] for name in CURSOR}}
        if changed:
            self._write(add_moves, self._clock(), changed)

    async def _starts(self) -> None:
        """Record the series that have had a start since the first sample of this history."""
        try:
            details = await self._client.request("node.details", timeout_s=ASIDE_S)
        except MosixError as error:
            if error.code != "timeout":  # the nodes keep their series for the next sample
                raise
            return
        now, (first_t, _) = self._clock(), span(self._connection) or (self._clock(), 0)
        events = msgspec.convert(details.get("events", []), list[NodeEvent])
        series = [one for one in events if one.kind == "started" and now - one.age_s >= first_t]
        self._placing = {one.home for one in series if one.age_s < STEPS_S[0]}
        if series:
            self._write(add_starts, now, series)

    def _is_due(self, node: int, t: int) -> bool:
        return node in self._placing or t - self._processes_at.get(node, 0) >= PROCESSES_S

    async def _processes(self, t: int, own: int, nodes: Sequence[int]) -> None:
        """Snapshot this node's processes if that is due, and at most one other node's per sample, to bound the cost."""
        if self._is_due(own, t):
            self._processes_at[own], pids = t, local_pids()
            listed = (await self._client.request("process.list")).get("processes", [])
            places = {row["pid"]: row for row in listed if isinstance(row, dict) and isinstance(row.get("pid"), int)}
            self._store_processes(
                own, t, [as_plain(row) for row in await asyncio.to_thread(self._process_reader.rows, places, pids)]
            )
        due = (node for node in nodes if node != own and self._is_due(node, t))
        if node := min(due, key=lambda node: self._processes_at.get(node, 0), default=0):
            self._processes_at[node] = t
            args = {"node": node, "verb": "process.table", "args": {"sort": "work", "count": TOLD_PROCESSES}}
            self._store_processes(node, t, (await self._client.request("node.ask", args, timeout_s=ASIDE_S))["rows"])

    def _store_processes(self, node: int, t: int, rows: list[dict[str, Any]]) -> None:
        self._write(add_processes, node, t, [{name: row[name] for name in KEPT_FIELDS} for row in rows])

    def _failed(self, why: str) -> None:
        if why != self.failure:
            log.warning("no sample was taken: %s", why)
        self.failure = why
