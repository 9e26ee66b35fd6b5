"""The migration service of the daemon: its verbs, its peer verbs, and the interface for administration.

It checks permissions, parses destinations and makes the checks on a node that need not touch the process. The
`migrated` package carries out the moves.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Collection, Container, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.compatibility import Profile, crossing_waiver, obstacle
from migrated.core.errors import ProcessGone
from migrated.core.hints import NO_HINTS, Hints
from migrated.core.lease import LeaseTerms
from migrated.core.recall import Cause
from migrated.daemon.admission import offered_uids
from migrated.daemon.arguments import find_node, find_process, find_process_or_deputy
from migrated.daemon.guest_uids import NoUidForGuest, uid_for_guest
from migrated.daemon.refusal import refusal
from migrated.daemon.service import MigrationService
from migrated.daemon.suspensions import Suspensions
from migrated.jail.guest_records import Away, GuestRecord
from migrated.jail.placed_processes import PlacedAway, PlacedGuest
from migrated.probe.status import ProcessStatus, descendants, read_facts
from migrated.survey.cantmove import reasons_of_each
from migrated.wire.standing_offer import STANDING_VERB
from omdiscd.admin.interfaces import GuestHere, MoveTarget, ProcessAway, Usage
from omdiscd.admin.verbs import whole
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.config import section
from omdiscd.configuration.sections import MigrationForm
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.program_keys import program_of
from omdiscd.io.readers import Readers
from omdiscd.migration.attempt import Attempt
from omdiscd.migration.instructions import InstructionMoves
from omdiscd.migration.precedence import Rank, Turns
from omdiscd.migration.recalls import SENT_HOME, RecallOrder, Recalls
from omprotocol.certificates import Identity
from omprotocol.errors import EXIT_NOT_FOUND, MosixError, unknown_node
from omprotocol.paths import Paths
from omprotocol.peer import Progress, no_progress
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
HOMEWARD_S = scaled(120.0)
_CANCEL_TIMEOUT_S, _CANCEL_POLL_S = scaled(20.0), 0.02
Moved = Callable[[int, Mapping[str, Any]], None]


class Placed(NamedTuple):
    """The node chosen for a new program. `ask_id` is its lease there, 0 for none."""

    node: int
    ask_id: int = 0


class Advisor(Protocol):
    """The part of the balancer that migration uses. No method may block."""

    async def place(self, pid: int) -> Placed:
        """The best node for a process that has just started here."""

    def hints(self, pid: int) -> Hints:
        """What to tell the next host of a process that runs here."""

    def objection(self, pid: int, to: int) -> str:
        """Why another node's balancer may not send this process of ours to node `to`; empty when it may."""

    def came_home(self, pid: int, host: int, hints: Hints) -> None:
        """Report that `host` has sent one of our processes home, where it was restored in place."""


class MemoryReserver(Protocol):
    """The account of this node's memory.  A job is named by its home and its PID there."""

    def admit(self, home: int, pid: int, size_bytes: int, lease: tuple[int, int]) -> float | None:
        """Reserve memory for a job that is about to arrive.  If it does not fit, return what can be spared instead."""

    def arrived(self, home: int, pid: int) -> None:
        """The job's memory shows as used now, or it does not come."""


class _OfferedJob(msgspec.Struct):
    """The part of a `GuestOffer` that the account needs."""

    pid: int
    rss_bytes: int = 0
    pages_from: int = 0
    hints: Hints = NO_HINTS


class Migration:
    """The migration service (see `omdiscd.cluster.service.Service`). Implements `MigrationControl`."""

    def __init__(self, node: ThisNode) -> None:
        self._node = node
        self._refusals: list[Callable[[], str | None]] = []
        self._is_stopped: Callable[[], bool] = lambda: False
        self._advisor: Advisor | None = None
        self._memory: MemoryReserver | None = None
        self._moved: list[Moved] = []
        self._attempted: list[Callable[[Attempt], None]] = []
        self.on_usage: Callable[[int, Usage], None] = lambda _pid, _usage: None
        """Called with each result of `usage`."""
        self._turns = Turns()
        self._requested: dict[int, asyncio.Event] = {}
        """By PID, the move in progress that the verb `migrate` has requested.  The event is set when it is over."""
        self.recalls = Recalls()
        self.instructions = InstructionMoves(node, self._current, self._move_for_instruction)
        self._boot_ids: dict[int, str] = {}
        form = section(node.config.migration, MigrationForm, node.paths.config_file, "migration")
        terms = LeaseTerms(
            form.lease_s, form.grace_s, form.carry_cpu_time, form.recovery, form.pause_for_ids, form.compress_memory
        )
        self._accepts_root = form.accept_root
        self._facts = _Facts(node, form)
        self.service = MigrationService(self._facts, self._veto, terms, (form.first_port, form.last_port))
        self.guest_ports = range(form.first_port, form.last_port + 1)
        self.holds = Suspensions(node.paths.run_dir, self.service.shims)
        self.read = Readers(self.service.shims).read

    def _veto(self, offer: Mapping[str, Any]) -> str | None:
        if why := self._refusal_of_root(offered_uids(offer)):
            return f"{why.capitalize()}."
        return self.refusal_of_guests()

    def _refusal_of_root(self, uids: Sequence[object]) -> str:
        return f"node {self._node.number} takes no processes of root" if 0 in uids and not self._accepts_root else ""

    def refusal_of_user(self, uid: int, name: str) -> str:
        """Why this node takes no process of that user of another node, or "".  Blocks on the name service."""
        try:
            uid_for_guest([(uid, name)], self._node.number, self._facts.same_people)
        except NoUidForGuest as refusal:
            return str(refusal)
        return self._refusal_of_root([uid])

    def refusal_of_guests(self) -> str | None:
        """Why this node takes no guests now, or None."""
        return next(filter(None, (refusal() for refusal in self._refusals)), None)

    def refuse_guests_when(self, refusal: Callable[[], str | None]) -> None:
        """Add a check that returns why this node takes no guests now, or None. Any one check can refuse."""
        self._refusals.append(refusal)

    def stay_home_while(self, is_stopped: Callable[[], bool]) -> None:
        """While `is_stopped` returns True, no process of this node may leave, even on request. All may come home."""
        self._is_stopped = is_stopped

    def take_advice_of(self, advisor: Advisor) -> None:
        """Set the balancer to consult."""
        self._advisor = advisor

    def reserve_memory_with(self, memory: MemoryReserver) -> None:
        """Set the account in which arriving jobs must find room."""
        self._memory = memory

    def on_moved(self, listener: Moved) -> None:
        """Call `listener` with the PID and the home shim's report after each successful move of a local process."""
        self._moved.append(listener)

    def on_attempt(self, listener: Callable[[Attempt], None]) -> None:
        """Call `listener` after each attempt to move a local process, including failed ones."""
        self._attempted.append(listener)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of migration."""
        verbs.add("migrate", self._migrate, "owner")
        verbs.add("migrate-cancel", self._cancel, "owner")
        verbs.add("recover", self._recover, "owner")
        verbs.add("where", self._where, "anyone")
        verbs.add("cantmove", self._cantmove, "anyone")
        verbs.add("away", self._list_away, "anyone")
        verbs.add("guests", self._list_guests, "anyone")
        peer_verbs.add("guest-offer", self._guest_offer)
        peer_verbs.add(STANDING_VERB, self._standing_offer)
        peer_verbs.add("guest-fate", self._guest_fate)
        peer_verbs.add("guest-wanted", self._guest_wanted)
        peer_verbs.add("move-guest", self._move_guest)

    async def run(self) -> None:
        """Adopt the migrated processes of an earlier daemon, then serve until cancelled."""
        await self.holds.resume_leftovers()
        await self.service.run()

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Log a new member that cannot take this node's processes.

        The loss of a home node is handled by the guest shim.
        """
        is_new = self._boot_ids.get(member.node) != member.boot_id
        self._boot_ids[member.node] = member.boot_id
        if is_new and not self._facts.profile.problem and (why := self.obstacle_to_any(member.node)):
            log.warning("node.incompatible", extra={"node": member.node, "why": why})

    def obstacle_to(self, node: int) -> str:
        """Why this node's processes cannot run on `node`, judging by its announced profile; empty if they can."""
        return self._facts.obstacle_to(node)

    def obstacle_to_any(self, node: int) -> str:
        """Like `obstacle_to`, but empty if at least portable jobs and placed programs can run there."""
        return self._facts.obstacle_to(node, is_portable=True)

    def can_start_programs(self) -> bool:
        """Whether this node is able to host placed processes.  It may still be refusing guests."""
        return not self._facts.profile.problem

    async def open_standing(self, owner: JobOwner, node: int, *, for_compilers: bool = False, placer: int = 0) -> None:
        """Return when programs of `owner` can be started on the other node `node`.  Idempotent.  Raises MosixError."""
        await self.service.open_standing(owner, self._target(node), for_compilers=for_compilers, placer=placer)

    def guests(self) -> Sequence[GuestHere]:
        """Guests on this node now."""
        return [_guest_here(guest) for guest in self._guests()]

    def away(self) -> Sequence[ProcessAway]:
        """Processes of this node that run elsewhere now."""
        return [
            ProcessAway(
                entry.pid,
                entry.node,
                entry.moves,
                entry.living(),
                isinstance(entry, PlacedAway),
                self.service.forked(entry.pid),
            )
            for entry in self._away()
        ]

    def _guests(self) -> list[GuestRecord]:
        """A record has the number that the other node had when the guest arrived.  The same for `_away`."""
        return [msgspec.structs.replace(one, home=self._node.number_now(one.home)) for one in self.service.guests()]

    def _away(self) -> list[Away]:
        return [msgspec.structs.replace(one, node=self._node.number_now(one.node)) for one in self.service.away()]

    def moving(self) -> list[int]:
        """The local processes with a move in progress.  Such a process may already run again, or have ended."""
        return self._turns.moving

    @contextlib.asynccontextmanager
    async def holding_at_home(self, pid: int) -> AsyncIterator[None]:
        """Wait for the moves of the process and its descendants.  Raises MosixError.

        In the context, further requests to move them wait, as they do for a recall.
        """
        async with contextlib.AsyncExitStack() as held:
            for member in (pid, *descendants(pid)):
                await held.enter_async_context(self._turns.turn(member, Rank.HOME))
            yield

    def nmigs(self, pid: int) -> int:
        """How often this local process has moved since it started."""
        return self.service.moves(pid)

    def moved(self) -> Container[int]:
        """The PIDs for which `nmigs` may not be 0."""
        return self.service.moved()

    def cantmove(self, pid: int) -> Sequence[str]:
        """Reasons why the local process cannot move; empty when it can."""
        return self.service.reasons(pid)

    async def reasons_of(self, pids: Collection[int]) -> Mapping[int, Sequence[Reason]]:
        """`cantmove` of each process for a client, by a reader. A process that has ended has no reasons."""
        at_home = self.service.without_shim(pids)
        found = await self.read(partial(reasons_of_each, at_home)) if at_home else {}
        return {pid: found.get(pid, ()) for pid in pids}

    async def usage(self, pid: int) -> Usage | None:
        """The usage of a migrated process on its host; None if its shim does not know or does not answer."""
        root = self.service.root_of(pid)
        try:
            status = await self.service.shim_status(root)
        except MosixError, OSError, ValueError, msgspec.ValidationError:
            return None
        if root == pid:
            used = status.cpu_s, status.rss_bytes, status.run_delay_s
        elif pid in status.member_uses or status.waiting:  # a silent host does not report a child that is new
            used = *status.member_uses.get(pid, (0.0, 0)), 0.0
        else:
            return None
        others = status.member_uses if root == pid else {}
        state = status.waiting, status.kept_for_s, status.outlook
        more = status.failed_recall, status.swap_bytes, status.serving_s
        usage = Usage(*used, *state, bool(others), status.locks, others, *more, tree_bytes=status.tree_bytes)
        self.on_usage(pid, usage)
        return usage

    async def move(
        self,
        pid: int,
        to: MoveTarget,
        progress: Progress,
        hints: Hints | None = None,
        *,
        rank: Rank | None = None,
    ) -> Mapping[str, Any]:
        """Move a process whose home is here, and return when it runs at the destination. Raises MosixError.

        `hints` mark a request of a balancer, which yields to all other requests. Without a `rank`, that follows from
        the hints and the destination.
        """
        by_balancer = hints is not None or to in ("balance", -1)
        advisor, is_here = self._advisor, self._current(pid) == self._node.number
        if hints is None and advisor is not None and is_here:
            hints = advisor.hints(pid)
        if to in ("balance", -1):
            if advisor is None:
                raise MosixError("no-balancer", "Balance requests are not available: no balancer is running.", 255)
            # A migrated process is left to the balancer of its host.
            place = await advisor.place(pid) if is_here else Placed(self._current(pid))
            to, hints = place.node, msgspec.structs.replace(hints or NO_HINTS, ask_id=place.ask_id)
        target = self._target(to)
        if rank is None:
            rank = Rank.BALANCER if by_balancer else Rank.HOME if target == self._node.number else Rank.NODE
        attempt = Attempt.begin(pid, self._current(pid), target, by_balancer)
        try:
            async with self._turns.turn(self.service.root_of(pid), rank):
                attempt = msgspec.structs.replace(attempt, origin=self._current(pid))  # it may have moved meanwhile
                await self.holds.resume(pid)
                report = await self.service.move(pid, target, progress, hints)
        except Exception as error:
            self._report_attempt(attempt.failed(error))
            if isinstance(error, MosixError) and error.code == "unmovable" and error.reasons and not by_balancer:
                is_home = attempt.origin == self._node.number
                detailed = partial(refusal, pid, error.reasons, error.exit_status, is_home=is_home)
                raise await self.read(detailed) from None
            raise
        if not report.get("already"):
            self._report_attempt(attempt.done(report))
            for listener in self._moved:
                listener(pid, report)
        return report

    async def send_guest(
        self, pid: int, to: MoveTarget, hints: Hints | None = None, cause: str = ""
    ) -> Mapping[str, Any]:
        """Ask the guest's home node, which may be this node, to move it.

        `pid` is its PID here or, if no guest has that, its PID at home. `cause`: a key of SENT_HOME, for its user.
        Returns the report of `move`. Raises MosixError.
        """
        matches = [entry for entry in self._guests() if pid in (entry.host_pid, entry.pid)]
        guest = max(matches, key=lambda entry: entry.host_pid == pid, default=None)
        if guest is None:
            raise MosixError("no-such-process", f"No guest with PID {pid} is here.", EXIT_NOT_FOUND)
        if guest.home == self._node.number:
            return await self.move(guest.pid, to, no_progress, hints)
        args = {"pid": guest.pid, "to": to, "hints": msgspec.to_builtins(hints or Hints()), "cause": cause}
        return await self._node.call_peer(guest.home, "move-guest", args, HOMEWARD_S)

    def _report_attempt(self, attempt: Attempt) -> None:
        for listener in self._attempted:
            listener(attempt)

    def _target(self, to: object) -> int:
        if to in ("home", 0):
            return self._node.number
        if self._is_stopped() and to != self._node.number:
            raise MosixError("stopped", "openMosix is stopped on this node: its processes stay at home.", 255)
        return find_node(to)

    def _current(self, pid: int) -> int:
        return next((entry.node for entry in self.away() if pid in entry.tree), self._node.number)

    async def _migrate(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        facts = _own_process(caller, args)
        try:
            recall = msgspec.convert(args.get("recall") if caller.is_admin else None, RecallOrder | None)
            needs = msgspec.convert(args.get("needs", ()) if caller.is_admin else (), tuple[str, ...])
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The reason for the recall cannot be read: {error}.", 255) from None
        if recall is not None and any(entry.is_placed and facts.pid in entry.tree for entry in self.away()):
            recall = msgspec.structs.replace(recall, was_placed=True)
        if recall is not None:  # already now: other runs may be about to leave, and this one may end once it is back
            for pid in {facts.pid, recall.pid}:
                self.recalls.note_program(program_of(pid), recall, time.monotonic(), pid)
        try:
            with self._cancellable(facts.pid):
                if recall is not None and recall.cause == Cause.MEMORY:
                    report = dict(await self._recall_for_memory(facts.pid, caller.progress))
                elif needs:
                    report = dict(await self.instructions.move((facts.pid, facts.start_ticks), needs))
                else:
                    report = dict(await self.move(facts.pid, args.get("to", "home"), caller.progress))
        except MosixError as error:
            if recall is not None and error.code == "ended":  # as soon as it was back, before its shim could report
                self.recalls.on_recall(facts.pid, recall)
            raise
        has_moved = report.get("in_place") or report["origin"] != report["target"]
        if recall is not None and has_moved and report["target"] == self._node.number:
            self._note_recall(facts.pid, recall)
        return report

    async def _recall_for_memory(self, pid: int, progress: Progress) -> Mapping[str, Any]:
        """All guests of a host ask at once, and home may have room for only some of them."""
        usage = await self.usage(pid) or Usage(0.0, 0)
        with self._reserving(self._node.number, _OfferedJob(pid, usage.tree_bytes)):
            report = await self.move(pid, "home", progress)
        if self._memory is not None:
            self._memory.arrived(self._node.number, pid)
        return report

    @contextlib.contextmanager
    def _reserving(self, home: int, job: _OfferedJob) -> Iterator[None]:
        """A restore without room would have the kernel kill some job.  Raises MosixError; a failure frees the room."""
        memory, lease = self._memory, (job.pages_from or home, job.hints.ask_id)
        if memory is not None and (spare := memory.admit(home, job.pid, max(0, job.rss_bytes), lease)) is not None:
            sizes = f"{job.rss_bytes >> 20} MB, and node {self._node.number} can spare {int(spare) >> 20} MB"
            raise MosixError("full", f"Process {job.pid} stays where it is: it has {sizes}.", 255)
        try:
            yield
        except BaseException:
            if memory is not None:
                memory.arrived(home, job.pid)
            raise

    async def _move_for_instruction(self, pid: int, to: int) -> Mapping[str, Any]:
        self.service.crossing.add(pid)
        try:
            return await self.move(pid, to, no_progress, rank=Rank.HOME)
        finally:
            self.service.crossing.discard(pid)

    async def _recover(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid = _own_process(caller, args).pid
        async with self._turns.turn(self.service.root_of(pid), Rank.HOME):
            report = await self.service.recover(pid, caller.progress, may_be_inexact=args.get("inexact") is True)
        for listener in self._moved:
            listener(pid, report)
        return report

    @contextlib.contextmanager
    def _cancellable(self, pid: int) -> Iterator[None]:
        over = asyncio.Event()
        self._requested.setdefault(pid, over)
        try:
            yield
        finally:
            over.set()
            if self._requested.get(pid) is over:
                del self._requested[pid]

    async def _cancel(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """Call off the requested move of a process, wait for its end, and say where the process is then."""
        pid = _own_process(caller, args).pid
        has_waited = self._turns.call_off_waiting(self.service.root_of(pid))  # for a move that goes on
        over = None if has_waited else self._requested.get(pid)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CANCEL_TIMEOUT_S):
                while over is not None and not over.is_set():
                    await self.service.cancel(pid)  # again and again: the shim may not have begun yet
                    await asyncio.sleep(_CANCEL_POLL_S)
        node = self._current(pid)
        return {
            "pid": pid,
            "node": 0 if node == self._node.number else node,
            "moving": has_waited or bool(over and not over.is_set()),
        }

    def _note_recall(self, root: int, recall: RecallOrder) -> None:
        log.info("process.recalled", extra={"pid": root, "why": recall.why})
        self.recalls.on_recall(root, recall)
        for pid in {root, recall.pid}:
            with contextlib.suppress(ProcessGone):
                self.recalls.note(pid, read_facts(pid).start_ticks, recall, time.monotonic(), program_of(pid))

    async def _where(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        facts = find_process_or_deputy(args.get("pid"))
        entry = next((one for one in self.away() if facts.pid in one.tree), None)
        if entry is None:
            return {"pid": facts.pid, "node": 0, "nmigs": self.nmigs(facts.pid)}
        status = await self.service.shim_status(entry.pid)
        usage = {"cpu_s": status.cpu_s, "rss_bytes": status.rss_bytes}
        return {"pid": facts.pid, "node": entry.node, "nmigs": entry.nmigs, **usage}

    async def _cantmove(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        facts = find_process_or_deputy(args.get("pid"))
        reasons = (await self.reasons_of([facts.pid]))[facts.pid]
        return {"pid": facts.pid, "reasons": reasons, "causes": [reason.to_wire() for reason in reasons]}

    async def _list_away(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"away": [msgspec.to_builtins(entry) for entry in self._away()]}

    async def _list_guests(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"guests": [msgspec.to_builtins(guest) for guest in self._guests()]}

    async def _guest_offer(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        reserving: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        if peer.node != self._node.number:  # a process may always come home
            with contextlib.suppress(msgspec.ValidationError):  # `accept_guest` refuses it
                reserving = self._reserving(peer.node, msgspec.convert(args, _OfferedJob))
        with reserving:
            return await self.service.accept_guest(peer.node, args, peer.address)

    async def _standing_offer(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        return await self.service.accept_standing(peer.node, args, peer.address)

    async def _guest_fate(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        self._require_own_id(args.get("node_id"))
        return {"fate": self.service.outcome(str(args.get("migration_id", "")))}

    async def _guest_wanted(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        self._require_own_id(args.get("node_id"))
        return {"wanted": await self.service.wants(whole(args, "pid"), str(args.get("migration_id", "")))}

    def _require_own_id(self, node_id: object) -> None:
        """If this machine has taken over another one's address, its answer would end that one's job."""
        if node_id and self._node.node_id not in ("", node_id):
            raise MosixError("other-machine", f"Node {self._node.number} is another machine by now.", 255)

    async def _move_guest(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        """Handle a host's request to move its guest. Only the current host of the process may ask."""
        facts = find_process(args.get("pid"))
        if (host := self._current(facts.pid)) != peer.node and not self._node.known.has_had(peer.node, host):
            raise MosixError("permission", f"Permission denied. Process {facts.pid} is not on node {peer.node}.", 255)
        try:
            hints = msgspec.convert(args.get("hints", {}), Hints)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The hints are invalid: {error}.", 255) from None
        advisor, to = self._advisor, args.get("to", "home")
        by_balancer = hints != NO_HINTS  # only a balancer's request carries hints
        objection = advisor.objection(facts.pid, self._target(to)) if advisor is not None and by_balancer else ""
        if by_balancer and self._target(to) in self.instructions.avoided((facts.pid, facts.start_ticks)):
            objection = f"node {self._target(to)} lacks an instruction that it uses"
        if objection:
            raise MosixError("unwanted", f"Process {facts.pid} stays on node {peer.node}: {objection}.", 255)
        report = dict(await self.move(facts.pid, to, no_progress, hints if by_balancer else None))
        if advisor is not None and report.get("target") == self._node.number and report.get("in_place"):
            advisor.came_home(facts.pid, peer.node, hints)
        if why := SENT_HOME.get(cause := str(args.get("cause"))):
            self._note_recall(facts.pid, RecallOrder(why, facts.pid, cause))
        return report


class _Facts:
    """The view of this node that `migrated.daemon.service` needs."""

    def __init__(self, node: ThisNode, form: MigrationForm) -> None:
        self._node = node
        self.may_merge_pages = form.merge_pages
        self.waived = form.waive_cpu_features
        self.same_people = node.config.accounts.same_people
        self.profile = node.profile_of(node.number) or Profile()

    @property
    def number(self) -> int:
        """Own node number."""
        return self._node.number

    @property
    def address(self) -> str:
        """Own address in the cluster."""
        return self._node.address

    @property
    def listen_address(self) -> str:
        """All addresses, unless one is configured."""
        return self._node.config.network.address or "0.0.0.0"

    @property
    def peer_port(self) -> int:
        """The port of every node's daemon."""
        return self._node.config.network.peer_port

    @property
    def paths(self) -> Paths:
        """Where this node keeps its files."""
        return self._node.paths

    @property
    def identity(self) -> Identity:
        """This node's certificate."""
        return self._node.identity

    def obstacle_to(self, node: int, *, is_portable: bool = False) -> str:
        """Why this node's processes cannot run on `node`; empty if they can or the node is unknown."""
        if (theirs := self._node.profile_of(node)) is None:
            return ""
        crossing = crossing_waiver(self.profile, theirs) if is_portable else ()
        return obstacle(self.number, self.profile, node, theirs, (*self.waived, *crossing))

    def profile_of(self, node: int) -> Profile | None:
        """See `ThisNode.profile_of`."""
        return self._node.profile_of(node)

    def address_of(self, node: int) -> str:
        """The address of a live node.  Raises MosixError when it is unknown or down."""
        if not self._node.own_node:
            raise MosixError("not-configured", "This node has no number in the cluster (yet): see showmap.", 255)
        member = self._node.member(node)
        if member is None:
            raise unknown_node(node)
        if not member.is_up:
            raise MosixError("node-down", f"Node #{node} is down: see 'mosctl doctor {node}'.", EXIT_NOT_FOUND)
        return member.address

    def id_of(self, node: int) -> str:
        """The node ID of this node or a member; empty if it has none."""
        if node == self.number:
            return self._node.node_id
        return member.node_id if (member := self._node.member(node)) is not None else ""

    def number_now(self, number: int) -> int:
        """See `ThisNode.number_now`."""
        return self._node.number_now(number)


def _own_process(caller: Caller, args: Mapping[str, Any]) -> ProcessStatus:
    facts = find_process_or_deputy(args.get("pid"))
    if not all(map(caller.may_act_for, facts.uids)):  # a setuid program does not belong to its caller
        raise MosixError("permission", f"Permission denied: process {facts.pid} belongs to another user.", 255)
    return facts


def _guest_here(guest: GuestRecord) -> GuestHere:
    return GuestHere(
        pid=guest.host_pid or guest.shim_pid,
        home=guest.home,
        home_pid=guest.pid,
        uid=guest.uid,
        user=guest.user,
        command=guest.command,
        came_from=guest.came_from,
        hints=guest.hints,
        is_placed=isinstance(guest, PlacedGuest),
    )
