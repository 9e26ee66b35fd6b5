"""The daemon's migration service: turns a move into requests to shims, and answers queries about processes.

The service performs no move itself; the process's home shim or placer does, and outlives the daemon.  Runs in the
daemon's event loop.  See docs/dev/requests.md.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.compatibility import crossing_waiver, obstacle
from migrated.core.errors import Incompatible
from migrated.core.hints import Hints
from migrated.core.lease import LeaseTerms
from migrated.daemon.daemon_interface import LocalNode
from migrated.daemon.home_shims import HomeShims, ShimExited
from migrated.daemon.hosting import GUEST_PORTS, MAX_GUESTS, Hosting
from migrated.daemon.outdated_shims import mark_outdated
from migrated.daemon.placers import Placers
from migrated.daemon.standing_jails import JailAccount, StandingJails
from migrated.home.requests.retries import Retries, RetryRule
from migrated.jail.guest_records import Away, GuestRecord
from migrated.linux.spawn import Shims
from migrated.mfs.server.undo.set_aside_store import SetAsideStore
from migrated.probe.status import ProcessStatus, descendants, read_facts
from migrated.registry.table import RESOURCES
from migrated.survey.cantmove import reasons_at_home
from migrated.survey.retry import has_ended_for
from migrated.wire.request_socket import as_json
from migrated.wire.requests import (
    Destination,
    HomeRequest,
    MoveProgress,
    MoveReport,
    MoveRequest,
    MovingRequest,
    RecoverRequest,
    RejoinRequest,
    ReportProgress,
    SaveRequest,
    ShimStatus,
)
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.portable import is_portable_process
from omprotocol.reason import Reason

_NEW_SHIM = RetryRule(ShimExited, times=1)
_EXPIRY_INTERVAL_S = 3600.0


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
        terms = terms or LeaseTerms()
        self._homes = HomeShims(node, self.shims, terms)
        self._placers = Placers(node, self.shims, terms, self._homes.recover_orphans)
        self._hosting = Hosting(node, self.shims, veto, ports)
        self._jails = StandingJails(node, self.shims, veto, lambda: MAX_GUESTS - len(self._hosting.guests()), ports)
        self.crossing: set[int] = set()
        """The trees that need AVX-512 now, and so may go to a node that has it although this one has not."""
        self._saving: set[int] = set()
        self._kinds = [resource.daemon() for resource in RESOURCES]

    async def run(self) -> None:
        """Adopt or clean up what an earlier daemon left, then run background tasks until cancelled."""
        mark_outdated(self._node.paths.run_dir, self._node.identity)
        self.shims.prepare()
        try:
            self._placers.adopt()
            async with asyncio.TaskGroup() as group:
                group.create_task(self._placers.tell_settings(), name="settings of placers")
                group.create_task(self._homes.run(), name="home shims")
                group.create_task(self._hosting.run(), name="guests")
                group.create_task(self._jails.run(), name="standing jails")
                group.create_task(_expire_set_aside_files(self._node.paths.state_dir), name="files set aside")
                for kind in self._kinds:
                    group.create_task(kind.run(), name=type(kind).__name__)
        finally:
            self.shims.close()

    def away(self) -> list[Away]:
        """Return the processes of this node that run elsewhere, sorted by PID."""
        return sorted([*self._homes.away(), *self._placers.away()], key=lambda entry: entry.pid)

    def guests(self) -> list[GuestRecord]:
        """Return the guests that run on this node."""
        return sorted([*self._hosting.guests(), *self._jails.guests()], key=lambda guest: (guest.home, guest.pid))

    def moves(self, pid: int) -> int:
        """Return how often this process has moved since it started."""
        return self._homes.moves(pid) + (self._placers.entry(pid) is not None)

    def moved(self) -> set[int]:
        """Return the PIDs of all processes that have moved, and of some that have ended."""
        return self._homes.moved() | {job.pid for job in self._placers.away()}

    def root_of(self, pid: int) -> int:
        """Return the root of the migrated tree that contains `pid`, or `pid` itself if it is in none."""
        return self._homes.root_of(pid)

    def forked(self, root: int) -> tuple[int, ...]:
        """Return the PIDs of the children that this job has forked on a host."""
        return self._homes.forked(root)

    def reasons(self, pid: int) -> list[Reason]:
        """Return the reasons why this process cannot move; empty if it can.  Raises ProcessGone."""
        return reasons_at_home(pid) if self.without_shim([pid]) else []

    def without_shim(self, pids: Iterable[int]) -> list[int]:
        """Return those of the processes that are not away."""
        placed = {job.pid for job in self._placers.away()}
        return [pid for pid in pids if pid not in placed and not self._homes.entry(self.root_of(pid))]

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
        self._refuse_while_saving(pid)

        async def pass_on(step: MoveProgress) -> None:
            await progress(as_json(step))

        try:
            report = await Retries(_NEW_SHIM).run(lambda: self._move(self.root_of(pid), to, pass_on, advice))
        except MosixError as error:
            if await has_ended_for(error, pid):
                text = f"Process {pid} has ended before its move was complete; nothing is left to move."
                raise MosixError("ended", text, EXIT_NOT_FOUND) from error
            if error.code == "no-such-process":
                text = f"Process {pid} was not moved: one of its threads or children ended just then. Try again."
                raise MosixError("member-ended", text, 255) from error
            raise
        if report is None:
            return {"pid": self.root_of(pid), "origin": to, "target": to, "already": True}
        return as_json(report) | ({} if report.has_moved else {"already": True})

    async def recover(
        self, pid: int, progress: Callable[[dict[str, Any]], Awaitable[None]], *, may_be_inexact: bool = False
    ) -> dict[str, Any]:
        """Bring a process home now, from its recovery point if its host does not answer.  Otherwise like `move`."""

        async def pass_on(step: MoveProgress) -> None:
            await progress(as_json(step))

        root, report = self.root_of(pid), None
        if self._placers.entry(root) is not None:
            report = await self._bring_placed_home(root, pass_on, may_be_inexact=may_be_inexact)
        elif self._homes.entry(root) is not None:
            report = await self._ask_shim(read_facts(root), RecoverRequest(may_be_inexact), pass_on)
        if report is None:
            raise MosixError("not-away", f"Process {pid} runs at home; there is nothing to recover.", 255)
        return as_json(report)

    async def save(self, pid: int, request: SaveRequest) -> None:
        """Have a tree sent to the caller for a checkpoint, after bringing home what is still away of it.

        No move of `pid` may be in progress, and none begins meanwhile.  Raises MosixError.
        """

        async def ignore(_step: MoveProgress) -> None:
            return

        self._refuse_while_saving(pid)
        self._saving.add(pid)
        try:
            if self._homes.entry(root := self.root_of(pid)) is not None:
                await self._ask_shim(read_facts(root), RejoinRequest(), ignore)
            await self._bring_descendants_home(pid, ignore)
            await self._homes.start(read_facts(pid))
            await self._homes.save(pid, request, ignore)
        finally:
            self._saving.discard(pid)

    def _refuse_while_saving(self, pid: int) -> None:
        if pid in self._saving:
            raise MosixError("busy", f"Process {pid} is being saved, and stays at home; try again afterwards.", 255)

    async def _move(self, pid: int, to: int, progress: ReportProgress, hints: Hints) -> MoveReport | None:
        """Returns None if the process is there already."""
        placed = self._placers.entry(pid)
        if (entry := placed or self._homes.entry(pid)) is not None and to != self._node.number:
            if self._node.number_now(entry.node) == to:
                self._node.address_of(to)  # that the node is down is more important
                return None
            if placed is not None:
                self._destination(pid, to)  # refuse while it is still untouched
                return await self._move_placed_on(pid, to, progress, hints)
        if placed is not None:
            return await self._bring_placed_home(pid, progress)
        return await self._move_tree(pid, to, progress, hints)

    async def _move_placed_on(self, pid: int, to: int, progress: ReportProgress, hints: Hints) -> MoveReport | None:
        """A placed process has no move onward: it comes home, and leaves again like any other process."""
        back = await self._bring_placed_home(pid, progress)
        out = await self._move_tree(pid, to, progress, hints)
        if back is None or out is None:
            return back or out
        out.origin, out.bytes, out.used_s = back.origin, back.bytes + out.bytes, back.used_s
        out.frozen_ms, out.total_ms = back.frozen_ms + out.frozen_ms, back.total_ms + out.total_ms
        return out

    async def _bring_placed_home(
        self, pid: int, progress: ReportProgress, *, may_be_inexact: bool = False
    ) -> MoveReport | None:
        facts = read_facts(pid)
        if (report := await self._placers.bring_home(pid, progress, may_be_inexact=may_be_inexact)) is not None:
            self._homes.add_moves(facts, 2)  # its start, and this return
            self._came_home(report)
        return report

    async def _move_tree(self, pid: int, to: int, progress: ReportProgress, hints: Hints) -> MoveReport | None:
        facts, entry, node = read_facts(pid), self._homes.entry(pid), self._node
        if to == node.number:
            here = Destination(to, node.address, node.peer_port, node.id_of(to), node.profile.processor)
            return await self._ask_shim(facts, HomeRequest(here, hints), progress) if entry is not None else None
        there = self._destination(pid, to)
        if entry is None:
            await self._bring_descendants_home(pid, progress)
            await self._homes.start(facts)
        return await self._ask_shim(facts, MoveRequest(there, hints), progress)

    async def _ask_shim(self, facts: ProcessStatus, request: MovingRequest, progress: ReportProgress) -> MoveReport:
        report = await self._homes.move(facts, request, progress)
        if report.in_place and not isinstance(request, MoveRequest):
            self._came_home(report)
        return report

    def _came_home(self, report: MoveReport) -> None:
        for kind in self._kinds:
            kind.came_home(report)

    def _destination(self, pid: int, to: int) -> Destination:
        """Raises MosixError if the node is down, or cannot run the process."""
        destination, why = self._other_node(to, is_portable=pid in self.crossing or is_portable_process(pid))
        if why := why or self._shim_obstacle(pid):
            raise Incompatible(pid, to, why)
        return destination

    def _other_node(self, to: int, *, is_portable: bool) -> tuple[Destination, str]:
        """Also returns why the job cannot run there, or "".  Raises MosixError if the node is down."""
        node = self._node
        destination = Destination(to, node.address_of(to), node.peer_port, node.id_of(to))
        why, theirs = node.obstacle_to(to), node.profile_of(to)
        if theirs is None:
            return destination, why
        if waived := crossing_waiver(node.profile, theirs) if is_portable else ():
            why = obstacle(node.number, node.profile, to, theirs, (*node.waived, *waived))
        return msgspec.structs.replace(destination, processor=theirs.processor, waived=waived), why

    def _shim_obstacle(self, pid: int) -> str:
        if self._homes.entry(pid) is None or not self._homes.is_outdated(pid):
            return ""
        return (
            f"it left before this node's number, key or release changed, and can only come home (`migrate {pid} home`)"
        )

    async def _bring_descendants_home(self, root: int, progress: ReportProgress) -> None:
        """Bring home the descendants that migrated separately, since a tree moves as a unit.  Raises MosixError."""
        for pid in descendants(root):
            try:
                if self._homes.entry(pid) is not None:
                    await self._ask_shim(read_facts(pid), RejoinRequest(), progress)
                elif self._placers.entry(pid) is not None:
                    await self._bring_placed_home(pid, progress)
            except MosixError as error:
                if not await has_ended_for(error, pid) and (self._homes.entry(pid) or self._placers.entry(pid)):
                    text = f"Process #{root} is unmovable: a child of it is away. {error.message}"
                    raise MosixError("unmovable", text, 255) from error

    async def cancel(self, pid: int) -> None:
        """Ask the home shim to call off the move in progress.  Does nothing if there is none, or it has committed."""
        await self._homes.cancel(pid)

    async def shim_status(self, pid: int) -> ShimStatus:
        """Return the status that the shim of `pid` reports.  Raises like `HomeShims.status`."""
        return await (self._placers if self._placers.entry(pid) else self._homes).status(pid)

    async def status(self, pid: int) -> dict[str, Any]:
        """`shim_status` as JSON."""
        return as_json(await self.shim_status(pid))

    async def wants(self, pid: int, migration_id: str) -> bool:
        """Whether a guest that has lost its link should keep waiting.  `pid` is 0 for a standing jail."""
        return await (self._homes.wants(pid, migration_id) if pid else self._placers.wants(migration_id))

    async def accept_guest(self, home: int, offer: dict[str, Any], home_address: str = "") -> dict[str, Any]:
        """Start a guest shim for the process that node `home` offers, and return its ports.  Raises MosixError."""
        return await self._hosting.accept(home, offer, home_address, len(self.guests()))

    async def accept_standing(self, home: int, offer: dict[str, Any], home_address: str) -> dict[str, Any]:
        """Start a standing shim for the StandingOffer of node `home`, and return its ports.  Raises MosixError."""
        return await self._jails.accept(home, offer, home_address)

    async def open_standing(self, owner: JobOwner, to: int, *, for_compilers: bool = False, placer: int = 0) -> None:
        """Return when programs of `owner` can be started on the other node `to`.  Raises MosixError."""
        destination, why = self._other_node(to, is_portable=True)  # the placer judges each program
        if why:
            raise MosixError("incompatible", f"Programs cannot be started on node {to}: {why}.", 255)
        await self._placers.link(owner, destination, for_compilers=for_compilers, placer=placer)

    def standing_accounts(self) -> list[JailAccount]:
        """Return what the jobs of each standing jail on this node have used."""
        return self._jails.accounts()

    def outcome(self, migration_id: str) -> str:
        """Return the outcome of a migration to this node.  "running" and "pending" are not final."""
        return self._hosting.outcome(migration_id)


async def _expire_set_aside_files(state_dir: Path) -> None:
    while True:
        await asyncio.to_thread(SetAsideStore(state_dir).expire, time.time())
        await asyncio.sleep(_EXPIRY_INTERVAL_S)
