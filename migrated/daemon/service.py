"""The daemon's migration service: turns a move into a request to a home shim, and answers queries about processes.

The service performs no move itself; the process's home shim does, and outlives the daemon.  Runs in the daemon's event
loop.  See docs/dev/requests.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from migrated.core.errors import Incompatible
from migrated.core.hints import Hints
from migrated.core.lease import LeaseTerms
from migrated.daemon.daemon_interface import LocalNode
from migrated.daemon.home_shims import HomeShims, ShimExited
from migrated.daemon.hosting import GUEST_PORTS, Hosting
from migrated.home.requests.retries import Retries, RetryRule
from migrated.jail.guest_records import Away, GuestRecord
from migrated.linux.spawn import Shims
from migrated.memory.check import quick_page_table_reasons
from migrated.probe.status import ProcessStatus, descendants, read_facts
from migrated.registry.table import RESOURCES
from migrated.survey.check import survey
from migrated.survey.retry import has_ended_for
from migrated.wire.request_socket import as_json
from migrated.wire.requests import (
    Destination,
    HomeRequest,
    MoveProgress,
    MoveReport,
    MoveRequest,
    MovingRequest,
    Progress,
    RejoinRequest,
    ShimStatus,
)
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.reason import Reason

_NEW_SHIM = RetryRule(ShimExited, times=1)


class MigrationService:
    """Tracks this node's processes that are away and its guests, and passes move requests to shims.  One per daemon."""

    def __init__(
        self,
        node: LocalNode,
        veto: Callable[[dict[str, Any]], str | None],
        terms: LeaseTerms | None = None,
        ports: tuple[int, int] = GUEST_PORTS,
    ) -> None:
        self._node = node
        self.shims = Shims(lambda: node.identity)
        self._homes = HomeShims(node, self.shims, terms or LeaseTerms())
        self._hosting = Hosting(node, self.shims, veto, ports)
        self._kinds = [resource.daemon() for resource in RESOURCES]

    async def run(self) -> None:
        """Adopt or clean up what an earlier daemon left, then run background tasks until cancelled."""
        self.shims.prepare()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._homes.run(), name="home shims")
                group.create_task(self._hosting.run(), name="guests")
                for kind in self._kinds:
                    group.create_task(kind.run(), name=type(kind).__name__)
        finally:
            self.shims.close()

    def away(self) -> list[Away]:
        """Return the processes of this node that run elsewhere, sorted by PID."""
        return self._homes.away()

    def guests(self) -> list[GuestRecord]:
        """Return the guests that run on this node."""
        return self._hosting.guests()

    def moves(self, pid: int) -> int:
        """Return how often this process has moved since it started."""
        return self._homes.moves(pid)

    def root_of(self, pid: int) -> int:
        """Return the root of the migrated tree that contains `pid`, or `pid` itself if it is in none."""
        return self._homes.root_of(pid)

    def reasons(self, pid: int) -> list[Reason]:
        """Return the reasons why this process cannot move; empty if it can.  Raises ProcessVanished."""
        if self._homes.entry(self.root_of(pid)) is not None:
            return []
        found = survey(pid)
        return found.reasons or quick_page_table_reasons(found)

    async def move(
        self,
        pid: int,
        to: int,
        progress: Callable[[dict[str, Any]], Awaitable[None]],
        hints: Hints | dict[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Move a process of this node and its descendants to node `to`, and return the shim's report as JSON.

        This node's own number means home.  While a tree is away, the PID of any of its processes selects the whole
        tree.  `hints` go to the destination's balancer.  Raises a MosixError that says where the process is now.
        """
        advice = msgspec.convert(hints or {}, Hints)

        async def pass_on(step: MoveProgress) -> None:
            await progress(as_json(step))

        try:
            report = await Retries(_NEW_SHIM).run(lambda: self._move(self.root_of(pid), to, pass_on, advice))
        except MosixError as error:
            if await has_ended_for(error, pid):
                raise MosixError("ended", f"Process {pid} has ended.", EXIT_NOT_FOUND) from error
            raise
        if report is None:
            return {"pid": self.root_of(pid), "origin": to, "target": to, "already": True}
        return as_json(report)

    async def _move(self, pid: int, to: int, progress: Progress, hints: Hints) -> MoveReport | None:
        """Returns None if the process is there already."""
        facts, entry, node = read_facts(pid), self._homes.entry(pid), self._node
        if to == node.number:
            here = Destination(to, node.address, node.peer_port)
            return await self._ask_shim(facts, HomeRequest(here, hints), progress) if entry is not None else None
        there = Destination(to, node.address_of(to), node.peer_port)
        if entry is not None and entry.node == to:
            return None
        if why := node.obstacle_to(to) or self._shim_obstacle(pid):
            raise Incompatible(pid, to, why)
        if entry is None:
            await self._bring_descendants_home(pid, progress)
            await self._homes.start(facts)
        return await self._ask_shim(facts, MoveRequest(there, hints), progress)

    async def _ask_shim(self, facts: ProcessStatus, request: MovingRequest, progress: Progress) -> MoveReport:
        report = await self._homes.move(facts, request, progress)
        if report.in_place and not isinstance(request, MoveRequest):
            for kind in self._kinds:
                kind.came_home(report)
        return report

    def _shim_obstacle(self, pid: int) -> str:
        if self._homes.entry(pid) is None or not self._homes.is_of_other_release(pid):
            return ""
        return f"it left under another release of openMosix and can only come home (`migrate {pid} home`)"

    async def _bring_descendants_home(self, root: int, progress: Progress) -> None:
        """Bring home the descendants that migrated separately, since a tree moves as a unit.  Raises MosixError."""
        for pid in descendants(root):
            try:
                if self._homes.entry(pid) is not None:
                    await self._ask_shim(read_facts(pid), RejoinRequest(), progress)
            except MosixError as error:
                if not await has_ended_for(error, pid) and self._homes.entry(pid) is not None:
                    text = f"Process #{root} is unmovable: a child of it is away. {error.message}"
                    raise MosixError("unmovable", text, 255) from error

    async def cancel(self, pid: int) -> None:
        """Ask the home shim to call off the move in progress.  Does nothing if there is none, or it has committed."""
        await self._homes.cancel(pid)

    async def shim_status(self, pid: int) -> ShimStatus:
        """Return the status that the home shim of `pid` reports.  Raises like `HomeShims.status`."""
        return await self._homes.status(pid)

    async def status(self, pid: int) -> dict[str, Any]:
        """`shim_status` as JSON."""
        return as_json(await self.shim_status(pid))

    async def wants(self, pid: int, migration_id: str) -> bool:
        """Whether a guest that has lost its link should keep waiting for its home shim.  True when in doubt."""
        return await self._homes.wants(pid, migration_id)

    async def accept_guest(self, home: int, offer: dict[str, Any], home_address: str = "") -> dict[str, Any]:
        """Start a guest shim for the process that node `home` offers, and return its ports.  Raises MosixError."""
        return await self._hosting.accept(home, offer, home_address)

    def outcome(self, migration_id: str) -> str:
        """Return the outcome of a migration to this node.  "running" and "pending" are not final."""
        return self._hosting.outcome(migration_id)
