"""The route /metrics, which the view and openmosixmetrics both serve."""

import asyncio
import math
import time

from aiohttp import web

from omprotocol.errors import MosixError
from omprotocol.process_rows import user_name
from openmosixview.control_client import ControlClient
from openmosixview.core.cluster_figures import with_details
from openmosixview.core.metrics_text import counters_text, metrics_text
from openmosixview.live import Live

REUSE_S = 1.0
"""Scrapes within this time share one text. They need no session, and each new text costs a request to every node."""


class MetricsRoute:
    """Collects the metrics from the daemon when they are asked for.  Without `names_users`, they name nobody."""

    def __init__(self, client: ControlClient, *, names_users: bool = False) -> None:
        self._client, self._names_users = client, names_users
        self._live = Live(client)
        self._collecting = asyncio.Lock()
        self._text = ""
        self._collected_at = -math.inf

    def add_to(self, app: web.Application) -> None:
        """Register the route with `app`."""
        app.router.add_get("/metrics", self._metrics)

    async def _metrics(self, _request: web.Request) -> web.Response:
        async with self._collecting:
            if time.monotonic() >= self._collected_at + REUSE_S:
                self._text = "".join(await asyncio.gather(self._gauges(), self._counters()))
                self._collected_at = time.monotonic()
        return web.Response(text=self._text, content_type="text/plain", charset="utf-8")

    async def _gauges(self) -> str:
        cluster, details = await asyncio.gather(self._live.look(), self._live.details())
        if cluster["state"] == "ok":
            cluster = with_details(cluster, details)
        return metrics_text(cluster, await self._count("away"), await self._count("guests"))

    async def _counters(self) -> str:
        try:
            report = await self._client.request("report")
        except MosixError:
            return ""  # no daemon (openmosix_daemon_up shows that), or an older one without `report`
        rows = [row for counts in report["nodes"].values() for row in counts["rows"]]
        uids = {row["uid"] for row in rows if self._names_users}
        return counters_text(rows, await asyncio.to_thread(lambda: {uid: user_name(uid) for uid in uids}))

    async def _count(self, verb: str) -> int | None:
        try:
            listed = (await self._client.request(verb)).get(verb)
        except MosixError:
            return None
        return len(listed) if isinstance(listed, list) else None
