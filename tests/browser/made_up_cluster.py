"""The view of a made-up cluster, for sizes and states that a lab cannot have.  No daemon runs: a table answers."""

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec

from omdiscd.core.recent_events import RecentEvents, newest_events
from omprotocol.node_activity import LOAD_STEPS, NodeActivity, NodeEvent, WaitingJobs
from omprotocol.paths import Paths
from omprotocol.version import VERSION
from openmosixview.guard import has_session
from openmosixview.listening import base_address, listen, serving
from openmosixview.view import ViewState
from openmosixview.web_app import make_app
from tests.browser.walk import Address
from tests.support.view_bench import ADMIN, FakeControl, down_row, node_row

STARTS_PER_S = 100
DOWN, DRAINED, LENT, UNABLE = (17, 18, 94), 5, 9, 42
OUTDATED = 4
BLOCK = 16


class MadeUpCluster:
    """`size` busy nodes, of which node 1 runs a build.  With `has_trouble`, one of everything is wrong."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.has_trouble = False
        self._events = RecentEvents()
        self._starts = 0
        self._began = time.monotonic()
        for number, command in enumerate(("gmx", "ffmpeg", "python3", "blender", "python3", "R")):
            moved = NodeEvent("moved", 0, 2 + number, 1 + 31 * number % size, command, pid=4711 + 97 * number)
            moved = msgspec.structs.replace(moved, by_balancer=True, frozen_ms=60 + 23 * number)
            self._events.add(moved, self._began - 50 * (6 - number))

    def answers(self) -> dict[str, Any]:
        """For `FakeControl.answers`."""
        return {"node.table": self._table, "node.details": self._details, "report": self._report}

    def make_trouble(self) -> None:
        """From now on, jobs wait, moves have failed, and nodes take no guests."""
        self.has_trouble = True
        for pid in (812, 813, 820):
            self._events.add(NodeEvent("failed", 0, 3, 61, "gmx", pid=pid, cause="link-lost"), time.monotonic())

    def _is(self, node: int, *troubled: int) -> bool:
        return self.has_trouble and node in troubled

    def _load(self, node: int, ago: int = 0) -> int:
        if self._is(node, DRAINED, UNABLE):
            return 0
        step = (time.monotonic() - self._began) / 5 - ago
        return max(0, round(70 + 30 * math.sin(node * 2.4 + step / 7) + 20 * math.sin(step / 9)))

    def _table(self, _args: dict[str, Any]) -> dict[str, Any]:
        rows = []
        for node in range(1, self.size + 1):
            speed, total = 15000 + 1500 * (node % 7), 16 << 30 << node % 3
            facts = {"load": self._load(node) * 15000 // speed, "speed": speed, "cpus": 4 << node % 3}
            facts |= {"tmem": total, "mem": total * (20 + node * 37 % 70) // 100}
            facts["status"] = 3 | BLOCK * self._is(node, DRAINED, LENT)
            rows.append(down_row(node) if self._is(node, *DOWN) else node_row(node, **facts))
        return {"node": 1, "yardstick": 15000, "nodes": rows}

    def _details(self, _args: dict[str, Any]) -> dict[str, Any]:
        now = time.monotonic()
        while self._starts < STARTS_PER_S * (now - self._began):
            self._starts += 1
            start = NodeEvent("started", 0, 1, 2 + self._starts % (self.size - 1), "cc1" if self._starts % 5 else "as")
            self._events.add(start, self._began + self._starts / STARTS_PER_S - 0.01)
        events = newest_events([(self._events.events(now), 0.0)])
        rows = [self._detail(node) for node in range(1, self.size + 1)]
        return {"nodes": rows, "events": msgspec.to_builtins(events)}

    def _detail(self, node: int) -> dict[str, Any]:
        activity = NodeActivity(
            drained=self._is(node, DRAINED),
            lent=node == LENT,
            owner_active=self._is(node, LENT),
            loads=[self._load(node, ago) for ago in reversed(range(LOAD_STEPS))],
            recoverable=380 * (node == 1),
            starts_per_s=STARTS_PER_S * (node == 1),
            waiting=[WaitingJobs(DOWN[0], 2, 86100.0)] if self._is(node, 3) else [],
        )
        return {
            "node": node,
            "name": f"node{node}",
            "version": "0.2.0" if node == OUTDATED else VERSION,
            "problems": ["/dev/fuse is missing"] if self._is(node, UNABLE) else [],
            "guests": 0 if node == 1 or self._is(node, DRAINED, LENT, UNABLE) else 2,
            "away": 2 * self.size - 4 if node == 1 else 2 * (node == 3),
            "activity": msgspec.to_builtins(activity),
        }

    def _report(self, _args: dict[str, Any]) -> dict[str, Any]:
        row = {"uid": 1000, "home": 1, "node": 2, "moves": 5210, "failures": {}, "cpu_s": 6.6e6, "placed": 412_000}
        return {"nodes": {"1": {"since": time.time() - 9 * 86400, "rows": [row]}}, "missing": {}}


@contextlib.asynccontextmanager
async def served_made_up(base: Path, cluster: MadeUpCluster) -> AsyncIterator[Address]:
    """The view of `cluster` on a loopback port, with its files below `base`."""
    paths = Paths(base / "run", base / "state", base / "etc")
    paths.run_dir.mkdir()
    control = FakeControl()
    control.answers |= cluster.answers()
    view = ViewState(paths, base / "collector", ADMIN)
    async with await asyncio.start_unix_server(control.serve, str(paths.control_socket)):
        with listen("127.0.0.1", [0]) as listener:
            async with serving(make_app(view), listener, None, 0.1, lambda asked: has_session(asked, view.sessions)):
                yield Address(base_address(listener, None), f"/?token={view.sessions.new_token()}")
