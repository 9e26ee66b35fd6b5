"""Assembles the web application from the security middleware, the pages, the event stream and the API routes.

The routes for the cluster, nodes, processes and the collector are in the `*_orders` modules.
"""

import asyncio
import signal
import socket
from collections.abc import AsyncIterator
from typing import Any

from aiohttp import web

from omprotocol.errors import MosixError
from omprotocol.version import VERSION
from openmosixview.checkpoints_route import CheckpointsRoute
from openmosixview.cluster_orders import ClusterOrders
from openmosixview.collector_orders import CollectorOrders
from openmosixview.guard import Guard
from openmosixview.json_requests import body_of, errors_as_json, path_number
from openmosixview.metrics_route import MetricsRoute
from openmosixview.node_orders import NodeOrders
from openmosixview.pages import add_pages
from openmosixview.process_orders import ProcessOrders
from openmosixview.runs import mosrun_words, output_file, parallel_words, working_folder
from openmosixview.timeline_route import TimelineRoute
from openmosixview.view import ViewState

BODY_BYTES = 64 << 10
"""Maximum size of a request body."""
PING_S = 15.0
"""Interval between keep-alive messages on an idle event stream."""


def make_app(view: ViewState, names: frozenset[str] = frozenset()) -> web.Application:
    """Build the application for `view`. It accepts the loopback host names and those in `names`."""
    guard = Guard(view.sessions, names)
    app = web.Application(middlewares=[guard.middleware, errors_as_json], client_max_size=BODY_BYTES)
    add_pages(app)
    NodeOrders(view).add_to(app)
    ProcessOrders(view).add_to(app)
    CollectorOrders(view).add_to(app)
    ClusterOrders(view).add_to(app)
    MetricsRoute(view.client).add_to(app)
    TimelineRoute(view.lists).add_to(app)
    CheckpointsRoute(view.client).add_to(app)
    _General(view).add_to(app)

    async def lifetime(_app: web.Application) -> AsyncIterator[None]:
        await view.start()
        yield
        await view.stop()

    app.cleanup_ctx.append(lifetime)
    return app


class _General:
    """Request handlers for the event stream, the About dialog, ending the view, and running programs."""

    def __init__(self, view: ViewState) -> None:
        self._view = view

    def add_to(self, app: web.Application) -> None:
        """Register the routes with `app`."""
        app.router.add_get("/events", self._events)
        app.router.add_get("/api/about", self._about)
        app.router.add_post("/api/exit", self._exit)
        app.router.add_get("/api/runs", self._runs)
        app.router.add_post("/api/runs", self._start)
        app.router.add_get("/api/runs/{number}", self._run)
        app.router.add_post("/api/runs/{number}/{how:stop|kill}", self._stop)

    async def _events(self, request: web.Request) -> web.StreamResponse:
        async with self._view.live.page() as page:
            response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
            await response.prepare(request)
            try:
                while True:
                    try:
                        async with asyncio.timeout(PING_S):
                            news = await page.news()
                    except TimeoutError:
                        await response.write(b": alive\n\n")
                        continue
                    for topic, body in news.items():
                        await response.write(f"event: {topic}\ndata: {body}\n\n".encode())
            except ConnectionResetError:
                return response

    async def _about(self, _request: web.Request) -> web.Response:
        body: dict[str, Any] = {
            "version": VERSION,
            "host": socket.gethostname(),
            "user": self._view.user.name,
            "daemon": None,
        }
        try:
            status = await self._view.client.request("status")
            body["daemon"] = {name: status.get(name) for name in ("node", "version", "uptime_s", "key_fingerprint")}
        except MosixError as error:
            body["error"] = error.message
        return web.json_response(body)

    async def _exit(self, _request: web.Request) -> web.Response:
        self._view.ended.set()
        return web.json_response({})

    async def _runs(self, _request: web.Request) -> web.Response:
        return web.json_response({"runs": self._view.runs.listing()})

    async def _start(self, request: web.Request) -> web.Response:
        order = await body_of(request)
        down: list[int] = []
        if order.get("place") == "parallel":
            cluster = await self._view.live.look()
            if cluster["state"] != "ok":
                raise MosixError("no-daemon", cluster["message"])
            lines, down = parallel_words(order, cluster["nodes"])
        else:
            lines = {0: mosrun_words(order)}
        runs = self._view.runs.start(lines, working_folder(order), output_file(order))
        self._view.said(f"started {runs[0].command}" + (f" and {len(runs) - 1} more" if len(runs) > 1 else ""))
        return web.json_response({"runs": [run.as_plain(with_output=True) for run in runs], "down": down}, status=201)

    async def _run(self, request: web.Request) -> web.Response:
        run = self._view.runs.get(path_number(request, "number", 10**9))
        return web.json_response(run.as_plain(with_output=True))

    async def _stop(self, request: web.Request) -> web.Response:
        signo = signal.SIGKILL if request.match_info["how"] == "kill" else signal.SIGTERM
        self._view.runs.stop(path_number(request, "number", 10**9), signo)
        return web.json_response({})
