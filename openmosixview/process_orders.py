"""HTTP routes below /api/processes and /api/guests: process lists, details of one process, and actions on it.

Signals and nice values for the user's own local processes are applied directly, so the kernel checks the permission.
All other actions are checked by the daemon on the process's node.
"""

import os
import signal
from collections.abc import Callable
from typing import Any

from aiohttp import web

from omprotocol import linux_calls
from omprotocol.errors import EXIT_REFUSED, MosixError
from omprotocol.process_page import MAX_ROWS, Wanted, is_helper, is_idle
from omprotocol.process_rows import FIRST_ORDINARY_UID, ProcessRow, as_plain, owner_of, same_process
from openmosixview.core.explanation import sentences_of
from openmosixview.json_requests import bad, body_of, path_number, query_number, whole, word
from openmosixview.process_lists import MAX_TOLD
from openmosixview.view import ViewState

MAX_PID = 2**22
MAX_NODE = 65535
DRAWN_NODES = 9
"""Up to this many nodes, migmon draws the processes of all nodes. In a larger cluster it draws only this node's."""
DRAWN_PROCESSES = 40
SIGNALS = {name: getattr(signal, name) for name in ("SIGTERM", "SIGKILL", "SIGSTOP", "SIGCONT", "SIGHUP", "SIGINT")}


class ProcessOrders:
    """Request handlers for /api/processes, /api/guests and /api/drawn."""

    def __init__(self, view: ViewState) -> None:
        self._view = view

    def add_to(self, app: web.Application) -> None:
        """Register the routes with `app`."""
        router = app.router
        router.add_get("/api/processes", self._list)
        router.add_get("/api/drawn", self._drawn)
        router.add_get("/api/processes/{pid}", self._get)
        router.add_post("/api/processes/{pid}/migrate", self._migrate)
        router.add_post("/api/processes/{pid}/lock", self._lock)
        router.add_post("/api/processes/{pid}/renice", self._renice)
        router.add_post("/api/processes/{pid}/signal", self._signal)
        router.add_get("/api/guests", self._guests)
        router.add_post("/api/guests/{pid}/send", self._send_guest)

    async def _list(self, request: web.Request) -> web.Response:
        query, lists = request.query, self._view.lists
        wanted = Wanted(
            sort=query.get("sort", "cpu"),
            descending=query.get("down", "1") == "1",
            user=query.get("user", ""),
            text=query.get("text", "")[:200],
            node=int(query_number(request, "node", 0)) if query.get("node") else None,
            offset=int(query_number(request, "offset", 0)),
            guests="none" if query.get("home") == "all" else "too",  # a guest is already listed by its home
            active_only=query.get("active") == "1",
        )
        nodes = [_home(query_number(request, "home", 0))] if wanted.guests == "too" else lists.nodes_up()
        found = await lists.of(nodes, wanted, query.get("reasons") == "1")
        is_short = found.total > MAX_TOLD and not all(map(lists.is_here, nodes))
        body = {
            "rows": [as_plain(row) for row in found.rows],
            "total": found.total,
            "listed": min(found.total, MAX_TOLD) if is_short else found.total,
            "all": found.all,
            "page": MAX_ROWS,
            "users": sorted(found.users),
            "away": found.away,
            "failures": found.failures,
        }
        return web.json_response(body)

    async def _drawn(self, _request: web.Request) -> web.Response:
        """Return the processes that migmon draws: the migrated ones, and the busiest of those at home."""
        lists = self._view.lists
        nodes = lists.nodes_up()
        found = await lists.of(nodes if len(nodes) <= DRAWN_NODES else [0], Wanted(sort="work", guests="none"))
        rows = [row for row in found.rows if row.node or _is_user_job(row)]
        at_home = [row for row in rows if not row.node][:DRAWN_PROCESSES]
        shown = [row for row in rows if row.node] + at_home
        drawn = [as_plain(row) | {"idle": not row.node and is_idle(row.state, row.cpu_percent)} for row in shown]
        body = {"rows": drawn, "away": found.away, "failures": found.failures}
        return web.json_response(body)

    async def _get(self, request: web.Request) -> web.Response:
        pid, home = path_number(request, "pid", MAX_PID), _home(query_number(request, "home", 0))
        row = await self._view.lists.one(home, pid)
        body: dict[str, Any] = {"row": as_plain(row)}
        body["facts"] = await self._ask_or_error(home, "process.get", {"pid": pid})
        body["explain"] = await self._ask_or_error(home, "explain", {"pid": pid})
        body["sentences"] = sentences_of(body["explain"])
        return web.json_response(body)

    async def _ask_or_error(self, home: int, verb: str, args: dict[str, Any]) -> dict[str, Any]:
        try:
            return await self._view.lists.ask(home, verb, args)
        except MosixError as error:
            return {"error": error.to_wire()}

    async def _migrate(self, request: web.Request) -> web.Response:
        pid, home, body = await self._target(request)
        to = body.get("to")
        if to not in ("home", "balance"):
            to = whole(body, "to", 1, MAX_NODE)
            if to == home:
                to = "home"
        who = {"pid": pid} if self._view.lists.is_here(home) else {"pid": pid, "start": body["start"]}
        number = self._view.moves.start(home, who, to, str(body.get("command", "")))
        return web.json_response({"id": number}, status=202)

    async def _lock(self, request: web.Request) -> web.Response:
        pid, home, body = await self._target(request)
        if not isinstance(body.get("value"), bool):
            raise bad("value: true or false is expected.")
        args = {"pid": pid, "set": {"lock": int(body["value"])}}
        if not self._view.lists.is_here(home):
            args["start"] = body["start"]
        return await self._act_through_daemon(home, "process.set", args, "locked" if body["value"] else "unlocked")

    async def _act_through_daemon(self, home: int, verb: str, args: dict[str, Any], said: str) -> web.Response:
        name = self._name(home, args["pid"])
        try:
            facts = await self._view.lists.ask(home, verb, args)
        except MosixError as error:
            self._view.said(f"{name}: {error.message}", ok=False)
            raise
        self._view.said(f"{name}: {said}")
        return web.json_response(facts)

    def _name(self, home: int, pid: int) -> str:
        return f"Process {pid}" if self._view.lists.is_here(home) else f"Process {pid} of node {home}"

    async def _renice(self, request: web.Request) -> web.Response:
        pid, home, body = await self._target(request)
        nice = whole(body, "value", -20, 19)
        said = f"nice value set to {nice}"
        if self._needs_daemon(home, pid):
            args = {"pid": pid, "start": body["start"], "value": nice}
            return await self._act_through_daemon(home, "process.renice", args, said)
        return self._act_directly(pid, said, lambda: os.setpriority(os.PRIO_PROCESS, pid, nice))

    async def _signal(self, request: web.Request) -> web.Response:
        pid, home, body = await self._target(request)
        name = word(body, "name", tuple(SIGNALS))
        if self._needs_daemon(home, pid):
            args = {"pid": pid, "start": body["start"], "name": name}
            return await self._act_through_daemon(home, "process.signal", args, f"{name} sent")

        def send() -> None:
            fd = linux_calls.pidfd_open(pid)
            try:
                # Check again with the pidfd open: from here on, PID reuse cannot redirect the signal.
                same_process(pid, body["start"])
                linux_calls.pidfd_send_signal(fd, SIGNALS[name])
            finally:
                os.close(fd)

        return self._act_directly(pid, f"{name} sent", send)

    def _needs_daemon(self, home: int, pid: int) -> bool:
        """Whether the daemon must act: on another node, or for a non-root admin on the process of another user."""
        user = self._view.user
        return not self._view.lists.is_here(home) or (user.is_admin and user.uid not in (0, owner_of(pid)))

    def _act_directly(self, pid: int, said: str, act: Callable[[], None]) -> web.Response:
        """Run `act` as the server's user, leaving the permission check to the kernel, and report the result."""
        try:
            act()
        except OSError as error:
            message = f"Process {pid}: refused: {error.strerror}."
            self._view.said(message, ok=False)
            if isinstance(error, PermissionError):
                raise MosixError("permission", message, EXIT_REFUSED) from None
            raise MosixError("failed", message) from None
        self._view.said(f"Process {pid}: {said}")
        return web.json_response({})

    async def _target(self, request: web.Request) -> tuple[int, int, dict[str, Any]]:
        pid, body = path_number(request, "pid", MAX_PID), await body_of(request)
        home = whole({"home": 0} | body, "home", 0, MAX_NODE) or self._view.live.cluster["own_node"]
        start = whole(body, "start", 0, 2**62)
        if self._view.lists.is_here(home):
            same_process(pid, start)  # on other nodes, the daemon checks this
        return pid, home, body

    async def _guests(self, _request: web.Request) -> web.Response:
        """Return the guests of all nodes. In these rows, `home` is the hosting node and `guest` is the home node."""
        lists = self._view.lists
        found = await lists.of(lists.nodes_up(), Wanted(sort="home", descending=False, guests="only"))
        body = {"guests": [as_plain(row) for row in found.rows], "total": found.total, "failures": found.failures}
        return web.json_response(body)

    async def _send_guest(self, request: web.Request) -> web.Response:
        pid, home, body = await self._target(request)
        to = word(body, "to", ("home", "balance"))
        said = "asked to go home" if to == "home" else "asked to go where it is best"
        return await self._act_through_daemon(home, "guest.send", {"pid": pid, "start": body["start"], "to": to}, said)


def _home(node: float) -> int:
    return int(min(max(node, 0), MAX_NODE))


def _is_user_job(row: ProcessRow) -> bool:
    """Whether a user might want to move the process. Excludes init, this server and openMosix's own helpers."""
    is_ours = is_helper(row.command, row.name)
    return row.pid != 1 and not is_ours and (not row.why_not or row.uid >= FIRST_ORDINARY_UID)
