"""The verbs `checkpoint` and `restart`.  The daemon sees neither the file nor its name; see docs/dev/checkpoints.md."""

from __future__ import annotations

import asyncio
import logging
from typing import Any, TypeVar

import msgspec

from migrated.checkpoint.restarting.order import StartOrder, start_keeper
from migrated.daemon.arguments import find_process_or_deputy
from migrated.wire.requests import SaveRequest
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.precedence import Rank
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)
_Order = TypeVar("_Order")


class Checkpoints:
    """A service (see `omdiscd.cluster.service.Service`)."""

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._starting = asyncio.Lock()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the two verbs."""
        verbs.add("checkpoint", self._save, "owner")
        verbs.add("restart", self._restart, "anyone")

    async def run(self) -> None:
        """It has no work of its own."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Members do not concern it."""

    async def _save(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """A job is saved at home.  One that runs on afterwards is sent back to its host."""
        facts, request = find_process_or_deputy(args.get("pid")), _order(SaveRequest, caller, args)
        if set(facts.uids) != {caller.uid}:
            text = f"Permission denied: process {facts.pid} belongs to another user, and only that user can save it."
            raise MosixError("permission", text, 255)
        away = next((one for one in self._migration.away() if facts.pid in one.tree), None)
        if away is not None or self._migration.service.root_of(facts.pid) in self._migration.moving():
            await self._migration.move(facts.pid, "home", caller.progress, rank=Rank.HOME)
        runs_on, notices = True, []
        try:
            if facts.pid in self._migration.moving():
                raise MosixError("busy", f"Process {facts.pid} was not saved: it is being moved. Try again.", 255)
            await self._migration.service.save(facts.pid, request)
            log.info("process.saved", extra={"pid": facts.pid, "then": request.then})
            runs_on = request.then == "run"
        finally:
            if runs_on and away is not None and not _is_cancelled():
                notices = await self._send_back(away.pid, away.node, caller)
        return {"notices": notices}

    async def _send_back(self, pid: int, node: int, caller: Caller) -> list[str]:
        try:
            await self._migration.move(pid, node, caller.progress, rank=Rank.AGAIN)
        except MosixError as error:
            return [f"Process {pid} has not gone back to node {node}. {error.message}"]
        return []

    async def _restart(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        order = _order(StartOrder, caller, args)
        async with self._starting:  # or one user could make root start any number of interpreters
            await start_keeper(order)
        log.info("keeper.started", extra={"uid": caller.uid})
        return {}


def _order(kind: type[_Order], caller: Caller, args: dict[str, Any]) -> _Order:
    who = {"pid": caller.pid, "uid": caller.uid, "gid": caller.gid, "fd": args.get("fd")}
    try:
        return msgspec.convert(args | {"caller": who}, kind)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The request cannot be read: {error}.", 255) from None


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
