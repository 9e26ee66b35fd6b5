"""HTTP routes for the doctor and for inviting a machine.

The doctor is `mosctl doctor` itself, run as the view's user: it works without a daemon, and makes the test moves.
"""

import asyncio
import contextlib
import json
import subprocess
from typing import Any

from aiohttp import web

from omprotocol.errors import EXIT_TIMEOUT, MosixError
from omprotocol.static_map import MAX_NODE
from omprotocol.timeouts import scaled
from openmosixview.json_requests import body_of, whole
from openmosixview.runs import own_command
from openmosixview.view import ViewState

DOCTOR_S = scaled(900.0)
INVITATION_S = 900


class ClusterOrders:
    """Request handlers for /api/doctor and /api/invite."""

    def __init__(self, view: ViewState) -> None:
        self._view = view
        self._examining = asyncio.Lock()

    def add_to(self, app: web.Application) -> None:
        """Register the routes with `app`."""
        app.router.add_post("/api/doctor", self._doctor)
        app.router.add_post("/api/invite", self._invite)

    async def _doctor(self, request: web.Request) -> web.Response:
        node = whole({"node": 0} | await body_of(request), "node", 0, MAX_NODE)
        if self._examining.locked():
            raise MosixError("busy", "The doctor is still at an earlier check: try again when that has ended.")
        async with self._examining:
            return web.json_response(await _run_doctor(node))

    async def _invite(self, _request: web.Request) -> web.Response:
        answer = await self._view.client.request("cluster.invite", {"valid_s": INVITATION_S})
        return web.json_response({"command": f"mosctl join {answer['token']}", "valid_s": answer["valid_s"]})


async def _run_doctor(node: int) -> dict[str, Any]:
    words = [own_command("mosctl"), "--json", "doctor", *([str(node)] if node else [])]
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*words, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe)
    try:
        async with asyncio.timeout(DOCTOR_S):
            output, errors = await process.communicate()
    except TimeoutError:
        message = f"The doctor did not finish within {DOCTOR_S:.0f} s: check one node at a time."
        raise MosixError("timeout", message, EXIT_TIMEOUT) from None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.wait()
    try:
        data: dict[str, Any] = json.loads(output)["data"]
    except ValueError, KeyError:
        why = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise MosixError("failed", f"The doctor could not be run: {why or 'it gave no answer'}") from None
    if "findings" not in data:
        raise MosixError("failed", str(data.get("message", "The doctor gave no findings.")))
    return data
