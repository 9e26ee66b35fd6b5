"""Publishes live updates to the open browser pages, by topic.

The daemon is polled once a second however many pages are open, and not at all while none is. A slow page gets only the
latest state of each topic, never a backlog.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from omprotocol.errors import MosixError
from omprotocol.node_activity import LOAD_STEPS
from omprotocol.process_rows import user_name
from openmosixview.control_client import ControlClient
from openmosixview.core.cluster_figures import cluster_figures, recent_loads, with_details
from openmosixview.core.move_failures import told_events
from openmosixview.core.trouble import trouble_of

PERIOD_S = 1.0
MAX_PAGES = 32
"""Limit on open pages. Further ones are refused as `busy`."""


def _with_users(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """May block on the name service."""
    return [event if event["uid"] is None else event | {"user": user_name(event["uid"])} for event in events]


class Page:
    """The pending updates of one open page. Only the latest per topic is kept."""

    def __init__(self) -> None:
        self._pending: dict[str, str] = {}
        self._wake = asyncio.Event()

    def tell(self, topic: str, body: str) -> None:
        """Queue an update, replacing any pending one for this topic."""
        self._pending[topic] = body
        self._wake.set()

    async def news(self) -> dict[str, str]:
        """Wait for updates and return them by topic."""
        await self._wake.wait()
        self._wake.clear()
        news, self._pending = self._pending, {}
        return news


class Live:
    """Polls the daemon for the topics `cluster`, `loads` and `events`, and broadcasts all topics to the open pages."""

    def __init__(self, client: ControlClient, period_s: float = PERIOD_S) -> None:
        self.cluster: dict[str, Any] = {"state": "loading", "message": "", "nodes": [], "all": None, "own_node": 0}
        self._client = client
        self._period_s = period_s
        self._pages: set[Page] = set()
        self._last: dict[str, str] = {}
        self._details: dict[str, Any] | None = None
        self._events: list[dict[str, Any]] = []
        self._has_pages = asyncio.Event()
        self._poll_now = asyncio.Event()

    @asynccontextmanager
    async def page(self) -> AsyncIterator[Page]:
        """Subscribe a page to all topics, starting with their current state. Raises MosixError `busy`."""
        if len(self._pages) >= MAX_PAGES:
            raise MosixError("busy", "Too many pages of this view are open: close some.")
        page = Page()
        for topic, body in self._last.items():
            page.tell(topic, body)
        self._pages.add(page)
        self._has_pages.set()
        try:
            yield page
        finally:
            self._pages.discard(page)
            if not self._pages:
                self._has_pages.clear()

    async def watched(self) -> None:
        """Wait until at least one page is open."""
        await self._has_pages.wait()

    def tell(self, topic: str, body: Any) -> None:
        """Broadcast the new state of a topic, unless it is unchanged."""
        text = json.dumps(body, separators=(",", ":"))
        if self._last.get(topic) != text:
            self._last[topic] = text
            for page in self._pages:
                page.tell(topic, text)

    def look_now(self) -> None:
        """Poll the daemon now instead of at the next interval. Call it after changing something."""
        self._poll_now.set()

    async def run(self) -> None:
        """Poll the daemon whenever a page is open, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_details())
            tasks.create_task(self._follow_table())

    async def _follow_details(self) -> None:
        """Poll `node.details` apart from the table: the daemon asks the other nodes for it, and may have to wait."""
        while True:
            await self.watched()
            is_first = self._details is None
            self._details = await self.details()
            self._events = await asyncio.to_thread(_with_users, told_events(self._details.get("events")))
            if self._details:  # otherwise the pages keep what was known last
                self.tell("events", self._events)
                self.tell("loads", {"steps": LOAD_STEPS, "nodes": recent_loads(self._details)})
            if is_first:
                self.look_now()
            await asyncio.sleep(self._period_s)

    async def details(self) -> dict[str, Any]:
        """Fetch `node.details`, which is empty if the daemon fails."""
        try:
            return await self._client.request("node.details")
        except MosixError:  # `look` reports a daemon that does not answer
            return {}

    async def _follow_table(self) -> None:
        while True:
            await self.watched()
            self.tell("cluster", await self.look())
            self._poll_now.clear()
            try:
                async with asyncio.timeout(self._period_s):
                    await self._poll_now.wait()
            except TimeoutError:
                pass

    async def look(self) -> dict[str, Any]:
        """Fetch the cluster's state. If the daemon fails, return the last known rows with an error state."""
        try:
            table = await self._client.request("node.table", {"heard": True})
            states = await self._states()
        except MosixError as error:
            state = "no-daemon" if error.code in ("no-daemon", "bad-answer") else "failed"
            self.cluster = self.cluster | {"state": state, "message": error.message}
            return self.cluster
        figures = with_details(cluster_figures(table, states), self._details or {})
        figures["trouble"] = None if self._details is None else trouble_of(figures, self._events)
        state = "ok" if figures["own_node"] else "not-configured"
        message = "" if figures["own_node"] else "This node has no number in a cluster yet."
        self.cluster = {"state": state, "message": message} | figures
        return self.cluster

    async def _states(self) -> dict[int, str]:
        try:
            entries = (await self._client.request("showmap")).get("entries", [])
        except MosixError as error:
            if error.code != "unknown-verb":
                raise
            return {}
        words = {"self": "alive"}
        return {
            entry["node"]: words.get(str(entry.get("state")), str(entry.get("state"))[:16])
            for entry in entries
            if isinstance(entry, dict) and isinstance(entry.get("node"), int) and entry.get("count") is not None
        }
