"""The daemon's home shims: starts them, sends them requests, adopts them after a restart, and recovers when one dies.

The list of processes away is rebuilt at every start from the journal and the shims.  Recovery runs in a thread.
"""

import asyncio
import contextlib
import logging
from dataclasses import dataclass
from pathlib import Path

import msgspec

from migrated.core.commit_states import Recovery, State, recovery
from migrated.core.errors import ProcessGone
from migrated.core.lease import LeaseTerms, certain_after_s
from migrated.daemon.cleanup import sweep_away
from migrated.daemon.daemon_interface import LocalNode, home_spec
from migrated.daemon.outdated_shims import is_outdated, unmark
from migrated.daemon.recovery import recover
from migrated.deputy.forked_records import read_forked
from migrated.deputy.process_lock import is_free
from migrated.home.journal import Journal, Record
from migrated.home.outcome_query import ask_node
from migrated.jail.guest_records import Away
from migrated.linux.spawn import Shims
from migrated.probe.status import ProcessStatus, boot_id, read_facts
from migrated.wire.request_socket import send_request
from migrated.wire.requests import (
    CancelRequest,
    Destination,
    MoveReport,
    MoveRequest,
    MovingRequest,
    NoResult,
    ReportProgress,
    SaveRequest,
    ShimStatus,
    StatusRequest,
)
from omprotocol.bounded_dict import BoundedDict
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
MAX_AWAY = 4096
STATUS_TIMEOUT_S = scaled(5.0)
_UNLOCK_TIMEOUT_S = scaled(5.0)
_RECOVERY_TIMEOUT_S = scaled(60.0)
_RETRY_S = 0.5
_POLL_S = 0.01


class ShimExited(MosixError):
    """The shim exited normally before it received the request, with the process at home."""

    def __init__(self, pid: int) -> None:
        super().__init__("busy", f"Process {pid} is being moved already.", 255)


@dataclass(eq=False)
class _HomeShim:
    """One home shim.  Compared by identity, because a process can have several shims, one after another."""


class HomeShims:
    """The home shims of this node, and where their processes are."""

    def __init__(self, node: LocalNode, shims: Shims, terms: LeaseTerms) -> None:
        self._node = node
        self._shims = shims
        self._terms = terms
        self._journal = Journal(node.paths.journal_dir)
        self._away: dict[int, Away] = {}
        self._moves: dict[tuple[int, int], int] = {}
        self._starting: set[int] = set()
        self._shim_of: dict[int, _HomeShim] = {}
        self._unreadable_shims: set[int] = set()  # already logged; kept only while the shim is being polled
        self._outcomes: BoundedDict[int, str] = BoundedDict(MAX_AWAY)
        self._recovering: set[int] = set()
        self._background: asyncio.TaskGroup | None = None
        self._has_adopted = False

    async def run(self) -> None:
        """Adopt or clean up what an earlier daemon left, then run background tasks until cancelled."""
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
                self._has_adopted = True
                await asyncio.Event().wait()
        finally:
            self._background = None

    def away(self) -> list[Away]:
        """Return the processes of this node that run elsewhere, sorted by PID."""
        return [entry for _, entry in sorted(self._away.items()) if entry.node not in (0, self._node.number)]

    def moves(self, pid: int) -> int:
        """Return how often this process has moved since it started."""
        with contextlib.suppress(ProcessGone):
            return self._moves.get((pid, read_facts(pid).start_ticks), 0)
        return 0

    def moved(self) -> set[int]:
        """Return the PIDs for which `moves` may not be 0."""
        return {pid for pid, _ in self._moves}

    def entry(self, pid: int) -> Away | None:
        """Return the entry of the tree whose root is `pid`, if it has a shim."""
        return self._away.get(pid)

    def root_of(self, pid: int) -> int:
        """Return the root of the migrated tree that contains `pid`, or `pid` itself if it is in none."""
        entries = list(self._away.values())  # a survey calls this in a thread
        roots = (entry.pid for entry in entries if pid in entry.members and pid in entry.living())
        if (root := next(roots, pid)) == pid and self._work_dir(pid).exists():  # it has the lock of a deputy
            return next((entry.pid for entry in entries if pid in self.forked(entry.pid)), pid)
        return root

    def forked(self, root: int) -> tuple[int, ...]:
        """Return the PIDs of the children that this job, moved or placed, has forked on a host."""
        return tuple(read_forked(self._work_dir(root)))

    def add_moves(self, facts: ProcessStatus, moves: int) -> None:
        """Count moves that no home shim has made."""
        key = facts.pid, facts.start_ticks
        self._moves[key] = self._moves.get(key, 0) + moves

    def recover_orphans(self) -> None:
        """Recover each process with a journal record but no home shim: a placer may have died during its return."""
        if self._background is None or not self._has_adopted:
            return  # `run` looks at every record
        for record in self._journal.records():
            if record.pid not in self._shim_of:
                self._background.create_task(self._run_recovery(record), name=f"put right {record.pid}")

    def is_outdated(self, pid: int) -> bool:
        """Whether the shim of `pid` is from before a change of this node's number, cluster key or protocol."""
        return is_outdated(self._work_dir(pid))

    async def cancel(self, pid: int) -> None:
        """Ask the home shim to call off the move in progress.  Does nothing if there is none, or it has committed."""
        shim = self._shim_of.get(root := self.root_of(pid))
        if shim is not None:
            with contextlib.suppress(TimeoutError):  # the shim is busy; the caller asks again
                async with asyncio.timeout(STATUS_TIMEOUT_S):
                    await send_request(self._work_dir(root), CancelRequest(), NoResult)

    async def status(self, pid: int) -> ShimStatus:
        """Return the status that the home shim of `pid` reports.

        Raises MosixError, TimeoutError, and msgspec.ValidationError if a newer release has changed the status.
        """
        async with asyncio.timeout(STATUS_TIMEOUT_S):
            answer = await send_request(self._work_dir(pid), StatusRequest(), ShimStatus)
        if answer is None:
            raise ProcessGone(pid)
        return answer.value()

    async def wants(self, pid: int, migration_id: str) -> bool:
        """Whether a guest that has lost its link should keep waiting for its home shim.  True when in doubt."""
        try:
            return migration_id in (await self.status(pid)).migrations
        except MosixError, TimeoutError, OSError, ValueError, msgspec.ValidationError:
            return not is_free(self._work_dir(pid))

    async def start(self, facts: ProcessStatus) -> None:
        """Start a shim for a process that has none.  Raises MosixError."""
        pid, spec = facts.pid, home_spec(self._node, self._terms, facts)
        if self._awaits_recovery(pid):  # it may be a deputy
            await self._wait_for_recovery(pid)
        if self._awaits_recovery(pid):
            raise MosixError("busy", f"An interrupted move of process {pid} is still being settled; try again.", 255)
        if pid in self._starting:
            raise MosixError("busy", "Process was already sent elsewhere.", 255)
        if len(self._away) + len(self._starting) >= MAX_AWAY:
            raise MosixError("busy", f"Process {pid} stays at home: this node already has {MAX_AWAY} jobs away.", 255)
        self._starting.add(pid)
        unmark(self._work_dir(pid))
        shim = self._shim_of[pid] = _HomeShim()
        try:
            await self._shims.start("home", msgspec.json.encode(spec), lambda: self._shim_ended(pid, shim))
            self._away[pid] = Away(pid=pid, start_ticks=facts.start_ticks, node=0, uid=facts.uid, moves=0)
        except MosixError:
            read_facts(pid)  # raises a clearer error in the usual case, that the process has exited
            raise
        finally:
            self._starting.discard(pid)

    async def move(self, facts: ProcessStatus, request: MovingRequest, progress: ReportProgress) -> MoveReport:
        """Have the process's shim move it, and note where it is then.  Raises ShimExited or another MosixError."""
        pid, key = facts.pid, (facts.pid, facts.start_ticks)
        report = await self._request(pid, request, progress)
        moves = self._moves[key] = self._moves.get(key, 0) + report.has_moved
        to = request.destination.node if isinstance(request, MoveRequest) else self._node.number
        if report.in_place and to == self._node.number:
            self._away.pop(pid, None)
        else:
            self._away[pid] = Away(pid, facts.start_ticks, to, facts.uid, moves, report.members)
        return report

    async def save(self, pid: int, request: SaveRequest, progress: ReportProgress) -> None:
        """Have the shim of a process at home send it to the caller.  Raises MosixError."""
        await self._request(pid, request, progress)

    async def _request(self, pid: int, request: MovingRequest, progress: ReportProgress) -> MoveReport:
        self._outcomes.pop(pid, None)
        answer = await send_request(self._work_dir(pid), request, MoveReport, progress)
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

    def _awaits_recovery(self, pid: int) -> bool:
        return pid in self._recovering and self._journal.read(pid) is not None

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

    async def _adopt(self, pid: int, start_ticks: int) -> bool:
        """Take over a shim that an earlier daemon started.  Returns False if it gives no usable status."""
        if (status := await self._shim_status(pid)) is None:
            return False
        self._store_status(pid, start_ticks, status)
        shim = self._shim_of[pid] = _HomeShim()
        if status.state != State.AWAY and self._background is not None:
            self._background.create_task(self._follow(pid, start_ticks, shim), name=f"follow {pid}")
        self._shims.watch(status.shim_pid, lambda: self._shim_ended(pid, shim))
        _log.info("process.adopted", extra={"pid": pid, "node": status.node})
        return True

    async def _adopt_without_record(self, pid: int, why: str) -> None:
        """Log an unreadable journal record, and adopt the shim if it is alive: it knows all that the record held.

        Without a shim, the process is left untouched.
        """
        advice = "the process has ended; remove the file"
        with contextlib.suppress(ProcessGone):
            if await self._adopt(pid, read_facts(pid).start_ticks):
                advice = "the process runs on and can be moved as usual"
            else:
                advice = "no shim answers, and the process is left as it is; check it, then remove the file"
        self._unreadable_shims.discard(pid)
        _log.error("journal.record_unreadable", extra={"pid": pid, "why": why, "advice": advice})

    async def _shim_status(self, pid: int) -> ShimStatus | None:
        try:
            return await self.status(pid)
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
        if record.pid in self._recovering:
            return
        self._recovering.add(record.pid)
        try:
            await self._recover(record)
        finally:
            self._recovering.discard(record.pid)
            self._unreadable_shims.discard(record.pid)

    async def _recover(self, record: Record) -> None:
        while not is_free(self._work_dir(record.pid)):
            # A placer may hold the lock.  If the process returns and gets a home shim, that one has the record.
            if record.pid in self._shim_of or await self._adopt(record.pid, record.start_ticks):
                return
            await asyncio.sleep(_RETRY_S)
        current = self._journal.read(record.pid)
        if current is None:
            return  # the shim exited normally
        if current.boot_id == boot_id() and recovery(current.state) is Recovery.ASK_GUEST:
            there = Destination(current.node, current.address, self._node.peer_port)
            await ask_node(self._node.identity, there, current.migration_id, certain_after_s(self._terms.lease_s))
        try:
            outcome = await asyncio.to_thread(recover, current, self._journal, self._work_dir(record.pid))
            known = {other.pid for other in self._journal.records()}
            await asyncio.to_thread(sweep_away, self._node.paths.run_dir, known)
        except (MosixError, OSError) as error:
            _log.error("process.not_recovered", extra={"pid": record.pid, "why": str(error)})
            return
        self._outcomes[record.pid] = outcome
