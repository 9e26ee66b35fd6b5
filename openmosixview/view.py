"""The state of one running web server (the "view"): daemon client, live updates, migrations and started programs.

It owns all background tasks, and publishes the result of the last action for the status bar.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from openmosixview.collector.control import CollectorControl
from openmosixview.control_client import ControlClient
from openmosixview.core.gain import gain_of
from openmosixview.live import Live
from openmosixview.moves import Moves
from openmosixview.process_lists import ProcessLists
from openmosixview.runs import StartedRun, StartedRuns
from openmosixview.sessions import Sessions
from openmosixview.user import ViewUser, current_user

COLLECTOR_PERIOD_S = 2.0
REPORT_PERIODS = 5
"""The report is fetched every this many periods, or less often: it asks every node for all its counters."""
REPORTED_NODES_PER_PERIOD = 4


@dataclass
class ViewState:
    """The state shared by all request handlers. Call `start` and `stop` from the same task."""

    paths: Paths
    collector_dir: Path
    user: ViewUser = field(default_factory=current_user)
    mosrun: list[str] | None = None
    period_s: float = 1.0
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the server is to exit."""

    def __post_init__(self) -> None:
        self.client = ControlClient(self.paths.control_socket)
        self.sessions = Sessions(time.monotonic)
        self.live = Live(self.client, self.period_s)
        self.lists = ProcessLists(self.client, self.live, self.user)
        self.collector = CollectorControl(self.collector_dir, self.paths.run_dir)
        self.moves = Moves(self.client, self.live, self._spawn, self._move_ended)
        self.runs = StartedRuns(self._spawn, self._run_ended, self.mosrun)
        self._tasks: asyncio.TaskGroup | None = None
        self._running: asyncio.Task[None] | None = None
        user = {"name": self.user.name, "is_admin": self.user.is_admin, "why_not": self.user.why_not}
        self.live.tell("user", user | {"is_root": self.user.uid == 0})
        self.live.tell("collector", self.collector.state())

    def said(self, text: str, ok: bool = True) -> None:
        """Show the result of an action in the status bar of every open page."""
        self.live.tell("said", {"text": text[:300], "ok": ok, "at": round(time.time(), 3)})

    async def start(self) -> None:
        """Start the background tasks. Returns once further tasks can be spawned."""
        ready = asyncio.Event()
        self._running = asyncio.create_task(self._run(ready))
        await ready.wait()

    async def stop(self) -> None:
        """Cancel all background tasks, and terminate the programs started from the browser."""
        if self._running is not None:
            self._running.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._running

    async def _run(self, ready: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self.live.run(), name="live")
            tasks.create_task(self._follow_collector(), name="collector state")
            tasks.create_task(self._follow_gain(), name="gain")
            ready.set()

    async def _follow_collector(self) -> None:
        while True:
            await self.live.watched()
            self.live.tell("collector", await asyncio.to_thread(self.collector.state))
            await asyncio.sleep(COLLECTOR_PERIOD_S)

    async def _follow_gain(self) -> None:
        while True:
            await self.live.watched()
            try:
                self.live.tell("gain", gain_of(await self.client.request("report"), self.user.uid))
            except MosixError as error:
                self.live.tell("gain", {"error": error.message})
            periods = max(REPORT_PERIODS, len(self.live.cluster["nodes"]) / REPORTED_NODES_PER_PERIOD)
            await asyncio.sleep(periods * self.period_s)

    def _spawn(self, work: Awaitable[None]) -> None:
        if self._tasks is None:
            raise RuntimeError("the view is not running")

        async def owned() -> None:
            await work

        self._tasks.create_task(owned())

    def _move_ended(self, move: dict[str, Any]) -> None:
        self.said(move["message"], ok=move["state"] == "done")

    def _run_ended(self, run: StartedRun) -> None:
        if run.message:
            self.said(f"{run.command}: {run.message}", ok=False)
        elif run.status is not None and run.status < 0:
            self.said(f"{run.command}: ended by signal {-run.status}", ok=False)
        else:
            self.said(f"{run.command}: ended with status {run.status}", ok=run.status == 0)
