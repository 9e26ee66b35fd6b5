"""Tracks the migrations requested from the browser: the progress of running ones and the results of recent ones.

Each runs in a task of the server, so closing the page does not affect it.
"""

import itertools
from collections.abc import Awaitable, Callable
from typing import Any

from omprotocol.errors import MosixError
from openmosixview.control_client import ControlClient
from openmosixview.live import Live

SILENCE_S = 600.0
"""Timeout between two messages from the daemon, which has its own deadline for every step."""
MAX_RUNNING = 64
MAX_ENDED = 20

Spawn = Callable[[Awaitable[None]], None]
OnMoveEnded = Callable[[dict[str, Any]], None]


class Moves:
    """Starts and tracks migrations. `spawn` starts a background task; `ended` is called when a migration ends."""

    def __init__(self, client: ControlClient, live: Live, spawn: Spawn, ended: OnMoveEnded) -> None:
        self._client = client
        self._live = live
        self._spawn = spawn
        self._ended = ended
        self._serial = itertools.count(1)
        self._moves: dict[int, dict[str, Any]] = {}

    def start(self, home: int, who: dict[str, int], to: int | str, command: str) -> int:
        """Start migrating a process of node `home` (0: this node), and return the ID of the migration.

        `who` identifies the process: its `pid` and, on another node, its `start` time. Raises MosixError `busy` if the
        process is already migrating or too many migrations are running.
        """
        pid = who["pid"]
        running = [move for move in self._moves.values() if move["state"] == "running"]
        if any((move["home"], move["pid"]) == (home, pid) for move in running):
            raise MosixError("busy", f"Process {pid} is being moved already.")
        if len(running) >= MAX_RUNNING:
            raise MosixError("busy", f"{MAX_RUNNING} moves are running: wait until one has ended.")
        number = next(self._serial)
        move: dict[str, Any] = {"id": number, "home": home, "pid": pid, "to": to, "command": command[:80]}
        self._moves[number] = move | {"state": "running", "phase": "starting", "bytes": 0, "message": ""}
        self._forget_old()
        self._publish()
        self._spawn(self._move(number, who, to))
        return number

    async def _move(self, number: int, who: dict[str, int], to: int | str) -> None:
        move = self._moves[number]
        args: dict[str, Any] = who | {"to": to}
        verb = "migrate"
        if not self._is_here(move["home"]):
            verb, args = "node.ask", {"node": move["home"], "verb": verb, "args": args}

        def progress(body: dict[str, Any]) -> None:
            move["phase"] = str(body.get("phase", move["phase"]))[:40]
            sent = body.get("bytes")
            move["bytes"] = sent if isinstance(sent, int) else move["bytes"]
            self._publish()

        try:
            result = await self._client.request(verb, args, progress, SILENCE_S)
        except MosixError as error:
            move |= {"state": "failed", "message": error.message}
        else:
            name = f"Process {who['pid']}" + ("" if self._is_here(move["home"]) else f" of node {move['home']}")
            move |= {"state": "done", "message": f"{name} {_outcome(result, to)}."}
        self._publish()
        self._ended(move)
        self._live.look_now()

    def _is_here(self, home: int) -> bool:
        return home in (0, self._live.cluster["own_node"])

    def _forget_old(self) -> None:
        ended = [number for number, move in self._moves.items() if move["state"] != "running"]
        for number in ended[:-MAX_ENDED]:
            del self._moves[number]

    def _publish(self) -> None:
        self._live.tell("moves", list(self._moves.values()))


def _outcome(result: dict[str, Any], to: int | str) -> str:
    """What the daemon has done with a request to move a process `to` a node, "home" or "balance"."""
    if result.get("already"):
        why = "the balancer knows no better node" if to == "balance" else "it is there already"
        return f"stays on node {result.get('target')}: {why}"
    frozen = result.get("frozen_ms")
    where = "home" if to == "home" else f"to node {result.get('target', to)}"
    return f"moved {where}" + (f", frozen for {frozen:.0f} ms" if isinstance(frozen, int | float) else "")
