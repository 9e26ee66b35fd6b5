"""The HTTP route /api/checkpoints: this node's jobs of `mosrun --checkpoint`, as far as the user may see them."""

import asyncio
from typing import Any

from aiohttp import web

from omprotocol.checkpoint_list import is_discarded
from omprotocol.printable_text import shell_word
from omprotocol.process_rows import user_name
from openmosixview.control_client import ControlClient


class CheckpointsRoute:
    """It only shows them: a restart that may be inexact belongs on a terminal, which tells what it sets back."""

    def __init__(self, client: ControlClient) -> None:
        self._client = client

    def add_to(self, app: web.Application) -> None:
        """Register the route with `app`."""
        app.router.add_get("/api/checkpoints", self._list)

    async def _list(self, _request: web.Request) -> web.Response:
        jobs = (await self._client.request("checkpoint.list"))["jobs"]
        return web.json_response({"jobs": await asyncio.to_thread(_rows, jobs)})


def _rows(jobs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """May block on the name service, and on the user's file systems."""
    return [job | {"user": user_name(job["uid"]), "restart": _restart(job)} for job in jobs if not is_discarded(job)]


def _restart(job: dict[str, Any]) -> str:
    return f"mosrun --restart {shell_word(job['path'])} --every {job['every_s']}"
