"""The state of a home shim, and the journaling of its steps.

Shared by `migrate_out`, `migrate_on`, `migrate_back` and `supervise`.
"""

import asyncio
import contextlib
import copy
import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import InitVar, dataclass, field
from pathlib import Path

import msgspec

from migrated.core.commit_states import State, recovery
from migrated.core.compatibility import Profile
from migrated.core.errors import ProcessGone
from migrated.core.lease import GRACE_S, LEASE_S, HomeLease
from migrated.core.processor_history import ProcessorHistory
from migrated.core.reasons.losing import WhyLost
from migrated.core.recall import Cause
from migrated.core.recovery.outlook import LossOutlook
from migrated.core.recovery.terms import NO_RECOVERY, RecoveryTerms
from migrated.deputy.channel import ForwardedSignal
from migrated.deputy.create import Deputy
from migrated.deputy.exit_delay import allow_exit, is_delayed
from migrated.deputy.process_lock import JobLock
from migrated.deputy.remote_calls import close_descriptors
from migrated.deputy.renice import SettingsWatch
from migrated.home.cancellation import Cancellation
from migrated.home.fence import JobFence
from migrated.home.job.description import JobDescription
from migrated.home.job.originals import JobDeputies
from migrated.home.job.request import PresentRequest
from migrated.home.job.worker import JobAsWorker
from migrated.home.journal import JobJournal, Record
from migrated.home.kind_contexts import KindContexts
from migrated.home.recovery.ledger import PointLedger
from migrated.home.recovery.point import RecoveryPoint
from migrated.home.remote_children import RemoteChildren
from migrated.home.tree_locks import TreeLocks
from migrated.inplace.id_claims import IdClaim
from migrated.inplace.reserve_pids import IdsAway
from migrated.linux.clock import now
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import Child
from migrated.linux.poll import readable
from migrated.mfs.protocol.inode import Key
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.fence import SOLE_JOB
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.status import parent_of
from migrated.probe.tree import Survey
from migrated.processors.at_home import HomeTracing
from migrated.registry.table import RESOURCES
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, Closed, EndOfInput
from migrated.resources.interface.home import JobControl, RecallJudge, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.wire.fault_points import fault_point
from migrated.wire.link import Link
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import (
    BodyContinued,
    BodyEnded,
    BodyStopped,
    DescendantGone,
    DescendantStopped,
    LeaseGranted,
    Prepare,
)
from migrated.wire.recall_messages import RecallWanted
from migrated.wire.requests import Destination
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.reason import Reason
from omprotocol.recovery_notices import stuck_pool_notice

_log = logging.getLogger(__name__)
BodyEvent = BodyEnded | DescendantGone | DescendantStopped | BodyStopped | BodyContinued | EndOfInput | Broken | Closed
SupervisedEvent = BodyEvent | Callable[[], Awaitable[None]]


class HomeSpec(msgspec.Struct):
    """What the daemon tells a new home shim."""

    pid: int
    start_ticks: int
    node: int
    run_dir: str
    state_dir: str
    identity: Identity
    lease_s: float = LEASE_S
    grace_s: float = GRACE_S
    carry_cpu_time: bool = True
    profile: Profile = Profile()
    waived: tuple[str, ...] = ()
    recovery: RecoveryTerms = NO_RECOVERY
    pause_for_ids: bool = True
    compress_memory: bool = True


@dataclass(eq=False)
class HostSession(Session):
    """A Session with the additional fields that only the moves need.

    `is_standing`: it is a placed job's, which shares the lease, the file server and the port for pages with others.
    `file_server` is None then, and `job` is its number there.  `pages_lock` is held while a return or a point uses that
    port.  `undo` is None unless the job gets recovery points there.  `diagnostics`: for its undo log.
    `may_compress`: the page streams to and from that host may have compressed records.
    """

    destination: Destination
    migration_id: str
    token: str
    invalidations: InvalidationOrder
    control_port: int
    pages_port: int
    files_port: int
    fence: JobFence
    streamed: bool = False
    may_compress: bool = False
    is_standing: bool = False
    job: int = SOLE_JOB
    pages_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    serving: KindContexts = field(default_factory=KindContexts)
    file_server: Child | None = field(default=None, init=False)
    undo: UndoControl | None = field(default=None, init=False)
    diagnostics: Key | None = field(default=None, init=False)
    failed_write: Callable[[], int] = field(default_factory=lambda: lambda: 0, init=False)
    """Returns the errno of a write that the job has lost, or 0; see `migrated.mfs.server.undo.failed_writes`."""

    @property
    def own_link(self) -> Link:
        """The link of a session that a move has opened."""
        assert isinstance(self.link, Link)
        return self.link

    @property
    def is_open(self) -> bool:
        """Whether home still serves the guest, or will again after an outage."""
        return not self.link.is_closed and (self.file_server is None or not self.file_server.ended())


def _home_sides(home: HomeState) -> list[HomeSide]:
    return [resource.home(home) for resource in RESOURCES]


@dataclass
class HomeState:
    """The state of this shim's process tree.

    Implements `Home` of the resource interface; see there for its members.  Moved and placed jobs differ in their
    `journal`, `lock`, the link of their `session`, their first recovery point, and the sides of the resource kinds.
    """

    spec: HomeSpec
    identity: Identity
    journal: JobJournal
    record: Record
    lock: JobLock
    pidfd: int
    create_sides: InitVar[Callable[[HomeState], Iterable[HomeSide]]] = _home_sides
    description: JobDescription = field(init=False)
    originals: JobDeputies = field(init=False)
    request: PresentRequest = field(init=False)
    relays: HomeRelays = field(default_factory=HomeRelays)
    kinds: list[HomeSide] = field(init=False)
    holding: KindContexts = field(default_factory=KindContexts)
    job_control: JobControl = field(init=False)
    recall_judges: dict[Cause, RecallJudge] = field(default_factory=dict)
    worker: JobAsWorker = field(init=False)
    lingering: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    tree_locks: TreeLocks = field(init=False)
    session: HostSession | None = None
    sessions: list[HostSession] = field(default_factory=list)
    """The current session, and the one opened by a move in progress."""
    lease: HomeLease = field(init=False)
    points: PointLedger = field(init=False)
    idle: IdleWatch = field(default_factory=IdleWatch)
    tracing: HomeTracing | None = None
    """Set once this shim traces processes of the tree at home."""
    remote_children: RemoteChildren = field(init=False)
    settings: SettingsWatch = field(init=False)
    ids_away: IdsAway = field(default_factory=IdsAway)
    id_claim: IdClaim = field(init=False)
    remote_pids: range = range(0)
    events: asyncio.Queue[SupervisedEvent] = field(default_factory=asyncio.Queue)
    """The supervisor's queue.  It is not read during a move."""
    recall_needed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when input has arrived that cannot be relayed, so that the process must come home to read it."""
    recalls: asyncio.Queue[tuple[MessageLink, RecallWanted, float]] = field(default_factory=asyncio.Queue)
    """Recall requests from guest shims, each with its link and time of arrival."""
    failed_recalls: dict[RecallWanted, str] = field(default_factory=dict)
    """The recalls that have not arrived in time, and are still retried.  Each has a sentence for the job's user."""
    blocks_other_user: bool = False
    is_given_up: bool = False
    """Whether home gives the body up although its host is well.  Closing the link kills the body."""

    def __post_init__(self, create_sides: Callable[[HomeState], Iterable[HomeSide]]) -> None:
        self.description = JobDescription(ProcessorHistory([self.spec.profile.processor]))
        self.originals = JobDeputies(self.pid)
        self.request = PresentRequest(Cancellation(self.pid))
        self.tree_locks = TreeLocks(self.pid, self.work_dir.parent)
        self.id_claim = IdClaim(self.run_dir)
        self.lease = HomeLease(now(), self.spec.lease_s, self.spec.grace_s)
        self.points = PointLedger(self.spec.recovery, self.relays)
        self.worker = JobAsWorker(self.originals, self.points)
        self.remote_children = RemoteChildren(lambda: self.deputies)
        self.settings = SettingsWatch(lambda: [self.pid, *self.originals.descendants.members] if self.session else [])
        self.kinds = list(create_sides(self))

    @property
    def pid(self) -> int:
        """The process's PID at home."""
        return self.spec.pid

    @property
    def pids(self) -> list[int]:
        """The root and the descendants that have deputies, zombies included."""
        return [self.pid, *self.originals.descendants.pids]

    @property
    def tree(self) -> Survey:
        """The last survey; there is one from the beginning of the first move."""
        return self.description.tree

    @property
    def is_recalled(self) -> bool:
        return self.request.is_recall

    @property
    def is_filling_deputies(self) -> bool:
        return self.request.fills_deputies

    @property
    def failed_recall(self) -> str:
        """The sentence about the first recall for which the job waits; empty if there is none."""
        return next(iter(self.failed_recalls.values()), "")

    @property
    def run_dir(self) -> Path:
        return Path(self.spec.run_dir)

    @property
    def carries_cpu_time(self) -> bool:
        return self.spec.carry_cpu_time

    @property
    def is_away(self) -> bool:
        return self.state is State.AWAY

    @property
    def state(self) -> State:
        """The state in the commit protocol."""
        return self.record.state

    @property
    def is_root_dead(self) -> bool:
        """Whether the root's deputy has ended, even if its parent cannot see that yet."""
        channel = self.originals.channel if is_delayed(self.pid) else None
        return bool(readable([self.pidfd], 0)) or (channel is not None and channel.is_hung_up)

    @property
    def is_waiting(self) -> bool:
        """Whether the body is frozen because its host and home cannot reach each other."""
        return self.session is not None and self.lease.has_lapsed(now())

    @property
    def outlook(self) -> LossOutlook:
        """What the loss of its host would mean for the tree now."""
        outlook = self.points.outlook(self.worked_until_s)
        is_stuck = self.worker.shares_semaphores and self.is_waiting and self.points.point is None
        return outlook.with_remark(stuck_pool_notice(self.tree.facts.pgid)) if is_stuck else outlook

    @property
    def worked_until_s(self) -> float:
        """The last moment at which the body may have run."""
        return min(now(), self.lease.answered_at_s + self.spec.lease_s)

    @property
    def is_listed_as_waiting(self) -> bool:
        """Like `is_waiting`, and also while the body is gone and only its user can have it recovered."""
        return self.is_waiting or (
            self.session is not None and self.session.link.is_closed and self.points.needs_consent
        )

    @property
    def work_dir(self) -> Path:
        """This shim's directory, on a tmpfs."""
        return self.run_dir / "away" / str(self.pid)

    @property
    def deputies(self) -> dict[int, Deputy]:
        return self.originals.deputies

    @property
    def all_deputies(self) -> dict[int, Deputy]:
        return self.deputies | self.originals.descendants.forked

    @property
    def user(self) -> Credentials:
        facts = self.tree.facts
        return Credentials(facts.uid, facts.gid, facts.groups)

    def own_pids(self) -> set[int]:
        return {os.getpid(), *self.pids}

    def mark_effect(self) -> None:
        self.lock.effect()
        self.points.void(WhyLost.VOID_LOCK())

    def void_point(self, why: Reason) -> None:
        self.points.void(why)

    def defer(self, job: Callable[[], Awaitable[None]]) -> None:
        self.events.put_nowait(job)

    def linger(self, job: Callable[[], Awaitable[None]]) -> None:
        self.lingering.append(job)

    def renew_proxy_child(self) -> None:
        assert self.session is not None
        for message in self.remote_children.signals():
            self.session.link.post(message)
        self.remote_children.close()
        self.remote_children.ensure_proxy()

    def close_in_deputies(self, numbers: Mapping[int, list[int]]) -> None:
        deputies = self.deputies
        for pid in numbers.keys() & deputies.keys():
            close_descriptors(pid, deputies[pid], numbers[pid])

    @contextlib.contextmanager
    def switching(
        self, session: HostSession, move: Move | None, first_point: RecoveryPoint | None = None
    ) -> Iterator[None]:
        """Accept the output of the body at `session`.  The context spans its start; see `HomeSide.switching`."""
        self.relays.attach(session.link.post, self.recall_needed.set)
        session.link.updates = self.relays.inputs.updates
        if session.destination.processor is not None:
            self.description.processors.add(session.destination.processor)
        if session.undo is not None:
            self.points.arrive(session.link, session.undo, session.job, self.description.rss_bytes, first_point)
        elif self.points.terms.is_on:
            self.points.leave(WhyLost.RECOVERY_NOT_AWAY())
        with KindContexts() as contexts:
            contexts.enter(kind.switching(session, move) for kind in self.kinds)
            yield

    def describe_processors(self, prepare: Prepare, target: Session) -> None:
        """Tell the host how its processor differs from those on which the tree has run."""
        assert isinstance(target, HostSession)
        if (processor := target.destination.processor) is not None:
            prepare.is_traced = self.description.processors.differs_from(processor)
            prepare.had_other_layout = self.description.processors.has_other_layout_than(processor)

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        """The tree is about to be frozen, at home or on the host `source`; see `HomeSide.before_freeze`."""
        for kind in self.kinds:
            await kind.before_freeze(source, is_dumped=is_dumped)

    def resume(self) -> None:
        """The body runs: send it input."""
        self.remote_children.ensure_proxy()
        self.relays.resume_input()
        for kind in self.kinds:
            kind.resume()

    def send_settings(self) -> None:
        """Pass on to the running body what `renice`, `taskset` or `prlimit` have set on its deputies."""
        if not self.is_away or self.session is None:
            return
        if changes := self.settings.changes():
            self.session.link.post(LeaseGranted(0, changes))
        if self.settings.needs_home:
            self.recall(Cause.PRECAUTION, "get a limit that works only at home")

    def recall(self, cause: Cause, name: str = "") -> None:
        """Ask for a recall for which no thread waits."""
        assert self.session is not None
        self.recalls.put_nowait((self.session.link, RecallWanted(cause, self.pid, name=name), now()))

    def close_resources(self) -> None:
        """Close all resources and relays, so that the body can have no more effects at home."""
        self.points.void(WhyLost.NO_POINT_YET())
        if self.session is not None:
            self.session.fence.close()
        self.holding.close()
        self.relays.close()
        self.remote_children.close()
        self.originals.successor.close()
        self.ids_away.close()
        self.id_claim.close()
        allow_exit(self.pid)

    async def serve_lingering(self) -> None:
        """After `close_resources`: go on serving a process that has returned or ended, as long as that is needed."""
        await asyncio.gather(*(job() for job in self.lingering))

    async def may_stay_away(self, wanted: RecallWanted) -> bool:
        """Whether the process can stay on its host in spite of this request for a recall."""
        judge = self.recall_judges.get(wanted.cause)
        return judge is not None and await judge.allows(wanted)

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The process could not be brought home, and stays on its host."""
        self.blocks_other_user = False
        if (judge := self.recall_judges.get(wanted.cause)) is not None:
            judge.recall_failed(wanted)

    def descendant_gone(self, pid: int) -> None:
        """Forget a descendant whose body has been reaped on the host."""
        self.points.void_for(pid)
        self.originals.descendants.body_gone(pid, self.deputies)
        self.description.forget(pid)

    def has_new_parent(self) -> bool:
        """Whether the deputy has been reparented since the last call.  Records the new parent."""
        with contextlib.suppress(ProcessGone):
            parent = parent_of(self.pid)
            if parent != self.tree.facts.ppid:
                self.description.set_parent(parent)
                return True
        return False

    def is_parent_death_signal(self, forwarded: ForwardedSignal) -> bool:
        """Whether this is the deputy's parent-death signal.  If so, records the new parent.

        The signal is not forwarded: the body is reparented instead, and gets its own from the host's kernel.
        """
        assert self.originals.deputy is not None
        is_parents = (forwarded.signo, forwarded.sender_pid) == (
            self.originals.deputy.death_signal,
            self.tree.facts.ppid,
        )
        return is_parents and self.has_new_parent()

    def has_running_group(self, group: int) -> bool:
        return self.originals.descendants.has_group(group)

    def step(self, wanted: State) -> None:
        """Take one step of the commit protocol and make it durable.

        Raises IllegalStep; JournalUnwritable with the state as it was.
        """
        stepped = copy.copy(self.record)
        stepped.advance(wanted)
        try:
            # The process is frozen, so skip the sync where recovery treats the old and the new state alike.
            self.journal.write(stepped, sync=recovery(wanted) is not recovery(self.state))
        except OSError as error:
            raise JournalUnwritable(self.pid, self.journal.directory, error) from error
        self.record.advance(wanted)

    def settle(self, wanted: State) -> None:
        """Take a step that holds even if the journal cannot be written: the process's end, or a rollback."""
        self.record.advance(wanted)
        try:
            self.journal.write(self.record)
        except OSError as error:
            _log.error("journal.unwritable", extra={"pid": self.pid, "why": str(error)})

    async def at(self, step: str) -> None:
        """Pass a fault point (see `migrated.wire.fault_points`)."""
        await fault_point(self.spec.run_dir, step)


class JournalUnwritable(MosixError):
    """A decision could not be made durable, so it was not made."""

    def __init__(self, pid: int, directory: Path, error: OSError) -> None:
        why = error.strerror or str(error)
        super().__init__("journal", f"The journal {directory} cannot be written ({why}); process {pid} stays.", 255)
