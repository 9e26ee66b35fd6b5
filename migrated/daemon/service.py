"""The daemon's migration service: starts shims, adopts them after a restart, and answers queries about processes.

The service performs no move itself; the process's home shim does, and outlives the daemon.  The lists of processes away
and of guests are rebuilt at every start from the journal and the run directory.  Runs in the daemon's event loop;
blocking work such as recovery runs in a thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.commit_states import Recovery, State, recovery
from migrated.core.compatibility import PROTOCOL
from migrated.core.errors import Incompatible
from migrated.core.lease import LeaseTerms, certain_after_s
from migrated.daemon.admission import admit
from migrated.daemon.cleanup import forget_guest, guest_names, remove_old_outcomes, sweep_away, sweep_guests
from migrated.daemon.daemon_interface import LocalNode, home_spec
from migrated.daemon.recovery import recover
from migrated.daemon.shim_client import Progress, Sequel, ShimExited, ShimStatus, ask_shim
from migrated.deputy.process_lock import is_free
from migrated.guest.main import NEVER_RAN, RAN
from migrated.home.journal import Journal, Record
from migrated.home.outcome_query import CopyOutcome, ask_node
from migrated.home.reservation import reserving
from migrated.home.state import Destination, HomeSpec
from migrated.jail.guest_records import Away, GuestRecord, GuestSpec, known_guests, read_guests, reported_descendants
from migrated.linux.spawn import Shims
from migrated.memory.check import quick_page_table_reasons
from migrated.probe.status import ProcessStatus, ProcessVanished, boot_id, children, descendants, read_facts
from migrated.resources.tty.restore_modes import TerminalModeRepair
from migrated.survey.check import survey
from migrated.survey.retry import has_ended_for
from migrated.wire.fault_points import fault_point
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
GUEST_PORTS = (4661, 5427)
"""The range of TCP ports for guests, three per guest.  It lies between openMosix's ports 4660 and 5428."""
MAX_GUESTS = 250
"""The most guests that a node runs at once; further offers are refused."""
MAX_AWAY = 4096
STATUS_TIMEOUT_S = scaled(5.0)
_UNLOCK_TIMEOUT_S = scaled(5.0)
_RECOVERY_TIMEOUT_S = scaled(60.0)
_STARTING_S = scaled(60.0)
_PRUNING_S = 60.0
_RETRY_S = 0.5
_POLL_S = 0.01


@dataclass(eq=False)
class _HomeShim:
    """One home shim.  Compared by identity, because a process can have several shims, one after another."""

    protocol: int = PROTOCOL
    """May differ from this daemon's if the shim was started by another release."""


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
        self._veto = veto
        self._journal = Journal(node.paths.journal_dir)
        self.shims = Shims(lambda: node.identity)
        self._away: dict[int, Away] = {}
        self._moves: dict[tuple[int, int], int] = {}
        self._starting: set[int] = set()
        self._shim_of: dict[int, _HomeShim] = {}
        self._unreadable_shims: set[int] = set()  # already logged; kept only while the shim is being polled
        self._outcomes: dict[int, str] = {}
        self._recovering: set[int] = set()
        self._next_pruning_s = 0.0
        self._terms = terms or LeaseTerms()
        self._ports = ports
        self._background: asyncio.TaskGroup | None = None
        self._terminals = TerminalModeRepair()

    async def run(self) -> None:
        """Adopt or clean up what an earlier daemon left, then run background tasks until cancelled."""
        self.shims.prepare()
        try:
            async with asyncio.TaskGroup() as group:
                self._background = group
                records, unreadable = self._journal.scan()
                answered = await asyncio.gather(*(self._adopt(record.pid, record.start_ticks) for record in records))
                for record, adopted in zip(records, answered, strict=True):
                    if not adopted:
                        group.create_task(self._run_recovery(record), name=f"put right {record.pid}")
                await asyncio.gather(*(self._adopt_without_record(pid, why) for pid, why in unreadable.items()))
                sweep_away(self._node.paths.run_dir, {record.pid for record in records} | unreadable.keys())
                group.create_task(self._sweep_guests(), name="sweep guests")
                group.create_task(self._terminals.run(), name="terminal care")
                await asyncio.Event().wait()
        finally:
            self._background = None
            self.shims.close()

    def away(self) -> list[Away]:
        """Return the processes of this node that run elsewhere, sorted by PID."""
        return [entry for _, entry in sorted(self._away.items()) if entry.node not in (0, self._node.number)]

    def guests(self) -> list[GuestRecord]:
        """Return the guests that run on this node."""
        return read_guests(self._node.paths.run_dir)

    def moves(self, pid: int) -> int:
        """Return how often this process has moved since it started."""
        if not self._moves:
            return 0
        with contextlib.suppress(ProcessVanished):
            return self._moves.get((pid, read_facts(pid).start_ticks), 0)
        return 0

    def reasons(self, pid: int) -> list[Reason]:
        """Return the reasons why this process cannot move; empty if it can.  Raises ProcessVanished."""
        if self._root_of(pid) in self._away:
            return []
        found = survey(pid)
        return found.reasons or quick_page_table_reasons(found)

    async def move(self, pid: int, to: int, progress: Progress, hints: Any = None) -> dict[str, Any]:
        """Move a process of this node and its descendants to node `to`, and return the shim's report.

        This node's own number means home.  While a tree is away, the PID of any of its processes selects the whole
        tree.  `hints` (`Hints` as a dict) go to the destination's balancer.  Raises a MosixError that says where the
        process is now.
        """
        try:
            return await self._move(pid, to, progress, hints)
        except ShimExited:  # the shim was just exiting, with the process at home: try again
            return await self._move(pid, to, progress, hints)
        except MosixError as error:
            if await has_ended_for(error, pid):
                raise MosixError("ended", f"Process {pid} has ended.", EXIT_NOT_FOUND) from error
            raise

    async def _move(self, pid: int, to: int, progress: Progress, hints: Any) -> dict[str, Any]:
        pid = self._root_of(pid)
        facts = read_facts(pid)
        going_home = to == self._node.number
        if going_home and pid not in self._away:
            return {"pid": pid, "origin": to, "target": to, "already": True}
        address = self._node.address if going_home else self._node.address_of(to)
        destination = Destination(node=to, address=address, port=self._node.peer_port)
        if pid in self._away and not going_home and self._away[pid].node == to:
            return {"pid": pid, "origin": to, "target": to, "already": True}
        if not going_home and (why := self._node.obstacle_to(to) or self._shim_obstacle(pid)):
            raise Incompatible(pid, to, why)
        op, hints = "home" if going_home else "move", hints or {}
        request = {"op": op, "destination": msgspec.to_builtins(destination), "hints": hints}
        if pid in self._away:
            return await self._ask_shim(pid, facts, request, progress, to)
        await self._bring_descendants_home(pid, progress)
        spec = home_spec(self._node, self._terms, facts)
        async with (
            contextlib.nullcontext() if children(pid) else reserving(spec, facts, hints, destination) as reservation
        ):
            await self._start_home_shim(spec, facts)
            return await self._ask_shim(pid, facts, request, progress, to, reservation)

    def _shim_obstacle(self, pid: int) -> str:
        shim = self._shim_of.get(pid)
        if pid not in self._away or shim is None or shim.protocol == PROTOCOL:
            return ""
        return f"it left under another release of openMosix and can only come home (`migrate {pid} home`)"

    async def _bring_descendants_home(self, root: int, progress: Progress) -> None:
        """Bring home the descendants that migrated separately, since a tree moves as a unit.  Raises MosixError."""
        for pid in descendants(root):
            try:
                if pid in self._away:
                    await self._ask_shim(pid, read_facts(pid), {"op": "rejoin"}, progress, self._node.number)
            except MosixError as error:
                if not await has_ended_for(error, pid) and pid in self._away:
                    text = f"Process #{root} is unmovable: a child of it is away. {error.message}"
                    raise MosixError("unmovable", text, 255) from error

    async def cancel(self, pid: int) -> None:
        """Ask the home shim to call off the move in progress.  Does nothing if there is none, or it has committed."""
        shim = self._shim_of.get(root := self._root_of(pid))
        if shim is not None and shim.protocol == PROTOCOL:
            with contextlib.suppress(TimeoutError):  # the shim is busy; the caller asks again
                async with asyncio.timeout(STATUS_TIMEOUT_S):
                    await ask_shim(self._work_dir(root), {"op": "cancel"}, None)

    async def status(self, pid: int) -> dict[str, Any]:
        """Return the status that the home shim of `pid` reports.  Raises MosixError."""
        async with asyncio.timeout(STATUS_TIMEOUT_S):
            answer = await ask_shim(self._work_dir(pid), {"op": "status"}, None)
        if answer is None:
            raise MosixError("no-such-process", f"No such process ({pid}).", 255)
        return answer.value()

    async def accept_guest(self, home: int, offer: dict[str, Any], home_address: str = "") -> dict[str, Any]:
        """Start a guest shim for the process that node `home` offers, and return its ports.  Raises MosixError."""
        refusal = None if home == self._node.number else self._veto(offer)  # a process may always come home
        if refusal is not None:
            raise MosixError("blocked", refusal, 255)
        if len(self.guests()) >= MAX_GUESTS:
            raise MosixError("full", f"Node {self._node.number} has {MAX_GUESTS} guests and takes no more.", 255)
        await admit(offer, home, self._node.number, self._node.profile)
        paths = self._node.paths
        own = {
            "home": home,
            "home_address": home_address,
            "home_port": self._node.peer_port,
            "node": self._node.number,
            "address": self._node.address,
            "ports": self._ports,
            "run_dir": str(paths.run_dir),
            "state_dir": str(paths.state_dir),
            "identity": msgspec.to_builtins(self._node.identity),
        }
        try:
            spec = msgspec.convert({**offer, **own}, GuestSpec)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The offer is not one: {error}.", 255) from None
        if (
            not spec.migration_id.isalnum()
            or spec.root not in ("mfs", "local")
            or (spec.root == "local" and home != own["node"])
        ):
            raise MosixError("bad-request", "The offer is not one.", 255)
        directory = paths.run_dir / "guests" / spec.migration_id
        await fault_point(paths.run_dir, "guest-offered")
        line = await self.shims.start("guest", msgspec.json.encode(spec), lambda: self._guest_ended(directory))
        ports: dict[str, Any] = json.loads(line)
        return ports | {"protocol": spec.protocol}

    def outcome(self, migration_id: str) -> str:
        """Return the outcome of a migration to this node.  "running" and "pending" are not final."""
        if not migration_id.isalnum():
            return RAN
        directory = self._node.paths.run_dir / "guests" / migration_id
        with contextlib.suppress(OSError):
            return directory.with_suffix(".fate").read_text()
        if (directory / "ran").exists():
            return CopyOutcome.RUNNING
        return CopyOutcome.PENDING if directory.exists() else NEVER_RAN

    async def wants(self, pid: int, migration_id: str) -> bool:
        """Whether a guest that has lost its link should keep waiting for its home shim.  True when in doubt."""
        try:
            return migration_id in (await self.status(pid)).get("migrations", ())
        except (MosixError, TimeoutError, OSError, ValueError):
            return not is_free(self._work_dir(pid))

    def _root_of(self, pid: int) -> int:
        """Return the root of the migrated tree that contains `pid`, or `pid` itself if it is in none."""
        return next((entry.pid for entry in self._away.values() if pid in entry.members and pid in entry.living()), pid)

    async def _start_home_shim(self, spec: HomeSpec, facts: ProcessStatus) -> None:
        pid = spec.pid
        if pid in self._starting or len(self._away) + len(self._starting) >= MAX_AWAY:
            raise MosixError("busy", "Process was already sent elsewhere.", 255)
        self._starting.add(pid)
        shim = self._shim_of[pid] = _HomeShim()
        try:
            await self.shims.start("home", msgspec.json.encode(spec), lambda: self._shim_ended(pid, shim))
            self._away[pid] = Away(pid=pid, start_ticks=facts.start_ticks, node=0, uid=facts.uid, moves=0)
        except MosixError:
            read_facts(pid)  # raises a clearer error in the usual case, that the process has exited
            raise
        finally:
            self._starting.discard(pid)

    async def _ask_shim(
        self,
        pid: int,
        facts: ProcessStatus,
        request: dict[str, Any],
        progress: Progress,
        to: int,
        sequel: Sequel | None = None,
    ) -> dict[str, Any]:
        report = await self._request(pid, request, progress, sequel)
        key = (pid, facts.start_ticks)
        self._moves[key] = self._moves.get(key, 0) + 1
        if report["in_place"] and to == self._node.number:
            self._away.pop(pid, None)
            self._terminals.add(report["terminal"])
        else:
            self._away[pid] = Away(
                pid=pid,
                start_ticks=facts.start_ticks,
                node=to,
                uid=facts.uid,
                moves=self._moves[key],
                members=reported_descendants(report),
            )
        return report

    async def _request(
        self, pid: int, request: dict[str, Any], progress: Progress, sequel: Sequel | None
    ) -> dict[str, Any]:
        self._outcomes.pop(pid, None)
        answer = await ask_shim(self._work_dir(pid), request, progress, sequel)
        if answer is not None:
            if answer.over:
                await self._wait_for_unlock(pid)
            if not answer.is_late:
                return answer.value()
        await self._wait_for_recovery(pid)
        if pid not in self._outcomes and self._journal.read(pid) is None:
            await self._wait_for_unlock(pid)
            raise ShimExited(pid)
        outcome = self._outcomes.pop(pid, "it is where it was")
        raise MosixError("shim-lost", f"The move of process {pid} was cut off, its shim was killed: {outcome}.", 255)

    async def _wait_for_unlock(self, pid: int) -> None:
        """Wait until an exiting shim has released the process lock, so that the next move can begin."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_UNLOCK_TIMEOUT_S):
                while not is_free(self._work_dir(pid)):
                    await asyncio.sleep(_POLL_S)
        if self._journal.read(pid) is None:
            self._forget_shim(pid)

    async def _wait_for_recovery(self, pid: int) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_RECOVERY_TIMEOUT_S):
                while self._journal.read(pid) is not None or pid in self._recovering:
                    await asyncio.sleep(_POLL_S)

    def _work_dir(self, pid: int) -> Path:
        return self._node.paths.run_dir / "away" / str(pid)

    def _forget_shim(self, pid: int) -> None:
        self._shim_of.pop(pid, None)
        self._away.pop(pid, None)
        self._unreadable_shims.discard(pid)

    def _shim_ended(self, pid: int, shim: _HomeShim) -> None:
        if self._shim_of.get(pid) is not shim:
            return  # this shim was already written off, and the process may have a new one
        self._forget_shim(pid)
        record = self._journal.read(pid)
        if record is not None and self._background is not None:
            self._background.create_task(self._run_recovery(record), name=f"put right {pid}")

    def _guest_ended(self, directory: Path) -> None:
        if self._background is not None:
            ending = asyncio.to_thread(forget_guest, directory)
            self._background.create_task(ending, name=f"end of guest {directory.name}")
            if time.monotonic() >= self._next_pruning_s:
                self._next_pruning_s = time.monotonic() + _PRUNING_S
                pruning = asyncio.to_thread(remove_old_outcomes, self._node.paths.run_dir)
                self._background.create_task(pruning, name="old outcomes")

    async def _adopt(self, pid: int, start_ticks: int) -> bool:
        """Take over a shim that an earlier daemon started.  Returns False if it gives no usable status."""
        if (status := await self._shim_status(pid)) is None:
            return False
        self._store_status(pid, start_ticks, status)
        shim = self._shim_of[pid] = _HomeShim(status.protocol)
        if status.state != State.AWAY and self._background is not None:
            self._background.create_task(self._follow(pid, start_ticks, shim), name=f"follow {pid}")
        self.shims.watch(status.shim_pid, lambda: self._shim_ended(pid, shim))
        _log.info("process.adopted", extra={"pid": pid, "node": status.node})
        return True

    async def _adopt_without_record(self, pid: int, why: str) -> None:
        """Log an unreadable journal record, and adopt the shim if it is alive: it knows all that the record held.

        Without a shim, the process is left untouched.
        """
        advice = "the process has ended; remove the file"
        with contextlib.suppress(ProcessVanished):
            if await self._adopt(pid, read_facts(pid).start_ticks):
                advice = "the process runs on and can be moved as usual"
            else:
                advice = "no shim answers, and the process is left as it is; check it, then remove the file"
        self._unreadable_shims.discard(pid)
        _log.error("journal.record_unreadable", extra={"pid": pid, "why": why, "advice": advice})

    async def _shim_status(self, pid: int) -> ShimStatus | None:
        try:
            return msgspec.convert(await self.status(pid), ShimStatus, str_keys=True)
        except msgspec.ValidationError as error:
            if pid not in self._unreadable_shims:
                self._unreadable_shims.add(pid)
                advice = "its shim is of a newer release; the process runs on, but this daemon cannot move it"
                _log.error("shim.status_unreadable", extra={"pid": pid, "why": str(error), "advice": advice})
        except (MosixError, TimeoutError, OSError, ValueError) as error:
            _log.debug("shim.no_status", extra={"pid": pid, "why": str(error)})
        return None

    def _store_status(self, pid: int, start_ticks: int, status: ShimStatus) -> None:
        self._away[pid] = Away(pid, start_ticks, status.node, status.uid, status.moves, status.members)
        self._moves[(pid, start_ticks)] = status.moves

    async def _follow(self, pid: int, start_ticks: int, shim: _HomeShim) -> None:
        """Poll a shim until the move that an earlier daemon began has finished, to learn where the process is."""
        while self._shim_of.get(pid) is shim:
            if (status := await self._shim_status(pid)) is not None:
                if self._shim_of.get(pid) is shim:
                    self._store_status(pid, start_ticks, status)
                if status.state == State.AWAY:
                    return
            await asyncio.sleep(_RETRY_S)

    async def _run_recovery(self, record: Record) -> None:
        """Recover a process whose shim is gone.  If the shim turns out to be only slow, adopt it instead."""
        self._recovering.add(record.pid)
        try:
            await self._recover(record)
        finally:
            self._recovering.discard(record.pid)
            self._unreadable_shims.discard(record.pid)

    async def _recover(self, record: Record) -> None:
        while not is_free(self._work_dir(record.pid)):
            if await self._adopt(record.pid, record.start_ticks):
                return
            await asyncio.sleep(_RETRY_S)
        current = self._journal.read(record.pid)
        if current is None:
            return  # the shim exited normally
        if current.boot_id == boot_id() and recovery(current.state) is Recovery.ASK_GUEST:
            node, port = self._node, self._node.peer_port
            within_s = certain_after_s(self._terms.lease_s)
            await ask_node(node.identity, current.address, port, current.node, current.migration_id, within_s)
        try:
            outcome = await asyncio.to_thread(recover, current, self._journal, self._work_dir(record.pid))
            known = {other.pid for other in self._journal.records()}
            await asyncio.to_thread(sweep_away, self._node.paths.run_dir, known)
        except (MosixError, OSError) as error:
            _log.error("process.not_recovered", extra={"pid": record.pid, "why": str(error)})
            return
        self._outcomes[record.pid] = outcome
        while len(self._outcomes) > MAX_AWAY:
            del self._outcomes[next(iter(self._outcomes))]

    async def _sweep_guests(self) -> None:
        """Watch the running guest shims, and remove what dead ones left behind."""
        run_dir = self._node.paths.run_dir
        present = guest_names(run_dir)
        for guest in known_guests(run_dir):
            self.shims.watch(
                guest.shim_pid, functools.partial(self._guest_ended, run_dir / "guests" / guest.migration_id)
            )
        await asyncio.to_thread(sweep_guests, run_dir, present)
        await asyncio.sleep(_STARTING_S)
        await asyncio.to_thread(sweep_guests, run_dir, present, unborn=True)
