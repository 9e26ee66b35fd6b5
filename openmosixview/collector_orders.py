"""HTTP routes for the collector and its history: commands, time series, process snapshots and exports.

Each request opens the database anew, in a thread, because the collector is a separate process that may save or stop at
any time.
"""

import asyncio
import sqlite3
import time
from collections.abc import Callable
from typing import Any

from aiohttp import web

from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.process_page import is_helper, is_idle
from openmosixview.collector import reading
from openmosixview.collector.schema import open_history
from openmosixview.json_requests import body_of, query_number, word
from openmosixview.view import ViewState

ORDERS = ("start", "stop", "checkpoint", "save")
_AFTER_ALL = 10**11
"""A Unix time that is later than every sample."""


class CollectorOrders:
    """Request handlers for /api/collector and /api/history."""

    def __init__(self, view: ViewState) -> None:
        self._view = view

    def add_to(self, app: web.Application) -> None:
        """Register the routes with `app`."""
        app.router.add_post("/api/collector", self._order)
        app.router.add_get("/api/history", self._span)
        app.router.add_get("/api/history/series", self._series)
        app.router.add_get("/api/history/moments", self._moments)
        app.router.add_get("/api/history/processes", self._processes)
        app.router.add_get("/api/history/export.csv", self._csv)
        app.router.add_get("/api/history/export.json", self._json)

    async def _order(self, request: web.Request) -> web.Response:
        body, collector = await body_of(request), self._view.collector
        order = word(body, "order", ORDERS)
        text = str(body.get("text", ""))[:80]
        orders: dict[str, Callable[[], str]] = {
            "start": collector.start,
            "stop": collector.stop,
            "checkpoint": lambda: collector.checkpoint(text),
            "save": collector.save,
        }
        try:
            said = await asyncio.to_thread(orders[order])
        except MosixError as error:
            self._view.said(error.message, ok=False)
            raise
        self._view.said(said)
        self._view.live.tell("collector", await asyncio.to_thread(collector.state))
        return web.json_response({"said": said})

    async def _span(self, request: web.Request) -> web.Response:
        def ask(connection: sqlite3.Connection) -> dict[str, Any]:
            return {"span": reading.shown_span(connection), "nodes": reading.node_facts(connection), "now": time.time()}

        try:
            body = await self._query_history(request, ask)
        except MosixError as error:
            body = {"span": None, "nodes": {}, "now": time.time(), "why": error.message, "code": error.code}
        return web.json_response(body | {"saved": self._view.collector.saved()})

    async def _series(self, request: web.Request) -> web.Response:
        start, end = _range(request)

        def ask(connection: sqlite3.Connection) -> dict[str, Any]:
            starts = {"starts": reading.starts(connection, start, end)}
            return reading.series(connection, start, end) | reading.events(connection, start, end) | starts

        return web.json_response(await self._query_history(request, ask))

    async def _moments(self, request: web.Request) -> web.Response:
        def ask(connection: sqlite3.Connection) -> dict[str, Any]:
            nodes = reading.process_nodes(connection)
            own = self._view.live.cluster["own_node"]
            node = int(query_number(request, "node", own if own in nodes else min(nodes, default=0)))
            return {"nodes": nodes, "node": node, "moments": reading.moments(connection, node)}

        return web.json_response(await self._query_history(request, ask))

    async def _processes(self, request: web.Request) -> web.Response:
        node, t = int(query_number(request, "node", 0)), int(query_number(request, "t", _AFTER_ALL))
        found = await self._query_history(request, lambda connection: reading.processes_at(connection, node, t))
        for row in found["rows"]:
            is_quiet = is_idle(row.get("state", ""), row["cpu_percent"]) or is_helper(row.get("command", ""))
            row["active"] = bool(row["node"] or row.get("guest")) or not is_quiet
        return web.json_response(found)

    async def _csv(self, request: web.Request) -> web.Response:
        start, end = _range(request)
        text = await self._query_history(request, lambda connection: "".join(reading.as_csv(connection, start, end)))
        return web.Response(text=text, content_type="text/csv", headers=_attachment("csv"))

    async def _json(self, request: web.Request) -> web.Response:
        start, end = _range(request)
        body = await self._query_history(request, lambda connection: reading.as_json(connection, start, end))
        return web.json_response(body, headers=_attachment("json"))

    async def _query_history[T](self, request: web.Request, ask: Callable[[sqlite3.Connection], T]) -> T:
        path = self._view.collector.history_named(request.query.get("history", ""))

        def answer() -> T:
            connection = open_history(path)
            try:
                return ask(connection)
            except sqlite3.Error as error:
                raise MosixError("history", f"The history cannot be read: {error}.", EXIT_NOT_FOUND) from None
            finally:
                connection.close()

        return await asyncio.to_thread(answer)


def _range(request: web.Request) -> tuple[int, int]:
    now = int(time.time())
    start, end = int(query_number(request, "from", now - 3600)), int(query_number(request, "to", now))
    return min(start, end), max(start, end)


def _attachment(kind: str) -> dict[str, str]:
    return {"Content-Disposition": f'attachment; filename="openmosix-history.{kind}"'}
