"""Everything a home shim knows about its one process, and the journal that makes it durable.

Owns no I/O but the journal's.  The steps of a journey (`departure`, `away_life`, `homecoming`, `onward`) share it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import termios
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.addresses import Addresses
from migrated.core.commit_states import State, advance, recovery
from migrated.core.compatibility import Profile
from migrated.core.lease import GRACE_S, LEASE_S, HomeLease
from migrated.core.stop_state import Halt
from migrated.deputy.channel import DeputyChannel, ForwardedSignal
from migrated.deputy.create import Hollow
from migrated.deputy.pending_signals import PendingFilter
from migrated.deputy.process_lock import Claim
from migrated.home.jail_request import jail_facts
from migrated.home.journal import Journal, Record
from migrated.home.relays import HomeRelays
from migrated.linux.clock import now
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import Child
from migrated.linux.fork_with_pid import unused_here
from migrated.mfs.protocol.invalidation_order import NewsOrder
from migrated.mfs.server.inotify_backlog import OldEvents
from migrated.probe.status import ProcessVanished, parent_of, read_facts
from migrated.probe.tree import Survey
from migrated.relay.termios import read_state
from migrated.resources.cputime.home import HomeCpuTime
from migrated.resources.files.home import HomeFiles
from migrated.resources.inet.home import HomeNetwork
from migrated.resources.locks.home import HomeLocks
from migrated.resources.pipes.fifo_home import HomeFifos
from migrated.resources.pipes.fifo_substitutes import PrivateFifos
from migrated.resources.sysv.home import OwnObjects
from migrated.resources.tasks.exec_names import HomeNames
from migrated.resources.tasks.home import HomeFamily
from migrated.resources.tasks.remote_children import BornAway
from migrated.resources.tasks.signals_home import HomeSignals
from migrated.resources.unix.connect_home import HomeDoors
from migrated.wire.fault_points import fault_point
from migrated.wire.link import Link
from migrated.wire.messages import TerminalState
from migrated.wire.recall_messages import RecallWanted
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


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


class Destination(msgspec.Struct, frozen=True):
    """A node to move to: number, address and the port of its daemon."""

    node: int
    address: str
    port: int


class MoveReport(msgspec.Struct):
    """What a finished move cost.  Times in milliseconds, bytes as sent between the nodes.

    `members`: the descendants that are there too, PID -> start time in ticks; `terminal`: its path, for one that is
    home.
    """

    pid: int
    origin: int
    target: int
    frozen_ms: float = 0.0
    total_ms: float = 0.0
    bytes: int = 0
    in_place: bool = True
    fed: bool = False
    members: dict[int, int] = {}
    terminal: str = ""


@dataclass
class Residence:
    """Where the body lives now, and the connections to it."""

    destination: Destination
    migration_id: str
    token: str
    user: Credentials
    link: Link
    news: NewsOrder
    doors: HomeDoors
    file_server: Child | None
    locks: HomeLocks | None
    control_port: int
    pages_port: int
    files_port: int
    streamed: bool = False
    ghosts: list[str] = field(default_factory=list)
    """Directories that its restore makes at home for a moment."""

    @property
    def is_open(self) -> bool:
        """Whether home still serves the guest, or will again after an outage."""
        return not self.link.is_closed and (self.file_server is None or not self.file_server.ended())


@dataclass
class HomeState:
    """The one process of this shim."""

    spec: HomeSpec
    identity: Identity
    journal: Journal
    record: Record
    claim: Claim
    pidfd: int
    survey: Survey | None = None
    hollow: Hollow | None = None
    channel: DeputyChannel | None = None
    relays: HomeRelays = field(default_factory=HomeRelays)
    files: HomeFiles = field(init=False)
    family: HomeFamily = field(default_factory=HomeFamily)
    network: HomeNetwork = field(default_factory=HomeNetwork)
    new_fifos: HomeFifos | None = None
    old_events: OldEvents = field(default_factory=OldEvents)
    residence: Residence | None = None
    residences: list[Residence] = field(default_factory=list)
    """That one, and the one that a move under way has opened."""
    doors: HomeDoors | None = None
    lease: HomeLease = field(init=False)
    fifos: PrivateFifos = field(init=False)
    signals: HomeSignals = field(init=False)
    cpu_time: HomeCpuTime = field(init=False)
    halt: Halt = field(default_factory=Halt)
    stopped_in_image: set[int] = field(default_factory=set)
    copied_fifos: list[tuple[int, int, int]] = field(default_factory=list)
    signals_in_image: list[int] = field(default_factory=list)
    pending: PendingFilter = field(default_factory=lambda: PendingFilter(()))
    objects: OwnObjects = field(default_factory=OwnObjects)
    foreground: bool = False
    controls_terminal: bool = False
    cpu_s: float = 0.0
    member_uses: dict[int, tuple[float, int]] = field(default_factory=dict)
    rss_bytes: int = 0
    run_delay_s: float = 0.0
    addresses: Addresses = field(default_factory=lambda: Addresses({}, {}))
    terminal: TerminalState | None = None
    """As the guest knows it."""
    born_away: BornAway = field(init=False)
    names: HomeNames = field(init=False)
    unused: range = field(default_factory=unused_here)
    """PIDs for processes that are born away."""
    called_home: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when something waits here that only the process itself can take."""
    recalls: asyncio.Queue[tuple[Link, RecallWanted, float]] = field(default_factory=asyncio.Queue)
    """What guest shims have asked, over which link, and when."""
    hints: dict[str, Any] = field(default_factory=dict)
    """What the balancer that asked for the present move wants its colleague at the destination to know."""
    booked: Callable[[], Awaitable[dict[str, Any]]] | None = None
    """Waits for what the daemon tells of its booking for the present move; empty when it has died first."""

    def __post_init__(self) -> None:
        self.lease = HomeLease(now(), self.spec.lease_s, self.spec.grace_s)
        self.files = HomeFiles(self.pid, Path(self.spec.run_dir))
        self.fifos = PrivateFifos(self.work_dir / "images")
        self.signals = HomeSignals(lambda: self.hollows, self.unused)
        self.born_away = BornAway(lambda: self.hollows)
        self.names = HomeNames(lambda: self.hollows, lambda: (self.pid, *self.family.members))
        self.cpu_time = HomeCpuTime(self.pid, self.work_dir.parent, is_carried=self.spec.carry_cpu_time)

    @property
    def pid(self) -> int:
        """The process's PID at home."""
        return self.spec.pid

    @property
    def state(self) -> State:
        """Where it is in its journey."""
        return self.record.state

    @property
    def is_waiting(self) -> bool:
        """Whether the body stands still because its host and home cannot reach each other."""
        return self.residence is not None and self.lease.has_lapsed(now())

    @property
    def work_dir(self) -> Path:
        """Our directory for this process, on a tmpfs."""
        return Path(self.spec.run_dir) / "away" / str(self.pid)

    @property
    def halts(self) -> dict[int, Halt]:
        """Of the process itself and of each member of its family, by PID."""
        return {self.pid: self.halt} | {pid: one.halt for pid, one in self.family.members.items()}

    @property
    def hollows(self) -> dict[int, Hollow]:
        """The deputies of the family by PID, that of the process itself first."""
        own = {} if self.hollow is None else {self.pid: self.hollow}
        return own | {pid: one.hollow for pid, one in self.family.members.items() if one.hollow is not None}

    def attach_ends(self, residence: Residence) -> None:
        """The body runs at `residence`: carry what its pipes, sockets, terminal and network say."""
        assert self.survey is not None
        facts = self.survey.facts
        call_home = self.called_home.set if residence.destination.node != self.spec.node else None
        self.relays.attach(residence.link.post, self.is_in_foreground, (self.pid, facts.uid, facts.gid), call_home)
        residence.link.before_words = lambda: self.files.offsets.changes() if self.state is State.AWAY else ()
        self.network.attach(self.user, residence.link)
        self.doors = residence.doors
        self.doors.expect()
        self.new_fifos = self.new_fifos or HomeFifos(self.relays, self.user, self.fifos, lambda: self.hollows)
        self.new_fifos.attach(residence.link.post, is_at_home=residence.file_server is None)

    @property
    def user(self) -> Credentials:
        """Whose rights the body has at home."""
        assert self.survey is not None
        facts = self.survey.facts
        return Credentials(facts.uid, facts.gid, facts.groups)

    def resume_ends(self) -> None:
        """The body runs: say to it what is said, and let it call others."""
        if self.doors is not None:
            self.doors.open(self.relays, self.user)
        self.signals.resume()
        self.born_away.stand_in()
        self.names.show()
        self.relays.resume_input(terminal_input=self.foreground)
        self.network.resume()

    def close_ends(self) -> None:
        """Nothing of the body has an effect at home any more."""
        self.relays.close()
        self.born_away.close()
        self.files.close()
        self.network.close()
        self.old_events.close()
        if self.new_fifos is not None:
            self.new_fifos.close()
            self.new_fifos = None

    def member_gone(self, pid: int) -> None:
        """The body of a descendant has ended and was waited for."""
        assert self.survey is not None
        self.family.body_gone(pid, self.hollows)
        left = [one for one in self.survey.members if one.facts.pid != pid]
        self.survey = msgspec.structs.replace(self.survey, members=left)

    def has_new_parent(self) -> bool:
        """Whether the parent of the original has died since this was asked last."""
        assert self.survey is not None
        with contextlib.suppress(ProcessVanished):
            parent = parent_of(self.pid)
            if parent != self.survey.facts.ppid:
                facts = msgspec.structs.replace(self.survey.facts, ppid=parent)
                self.survey = msgspec.structs.replace(self.survey, facts=facts)
                return True
        return False

    def tells_of_orphaning(self, forwarded: ForwardedSignal) -> bool:
        """Whether the signal is that of its parent's death, of which the body is to be told instead: it gets its own.
        As `has_new_parent` then.
        """
        assert self.survey is not None
        assert self.hollow is not None
        is_parents = (forwarded.signo, forwarded.sender_pid) == (self.hollow.death_signal, self.survey.facts.ppid)
        return is_parents and self.has_new_parent()

    def jail_facts(self) -> dict[str, Any]:
        """What the jail at its next place must know of home."""
        assert self.survey is not None
        return jail_facts(
            self.survey,
            self.spec.run_dir,
            ctty=self.controls_terminal,
            foreground=self.foreground,
            unused=self.unused,
        )

    def note_terminal(self) -> TerminalState | None:
        """How the terminal is now, which the guest has set or is about to be told; None when it is hung up."""
        self.terminal = None
        if (relay := self.relays.terminal) is not None:
            with contextlib.suppress(OSError, termios.error):
                self.terminal = read_state(relay.fd)
        return self.terminal

    def is_in_foreground(self) -> bool:
        """Whether the original's group is the foreground group of its terminal now."""
        try:
            facts = read_facts(self.pid)
        except ProcessVanished:
            return False
        # Who leads the session decides itself which of its groups that is.
        return facts.foreground_pgid == facts.pgid or (facts.sid == facts.pid and facts.foreground_pgid > 0)

    def step(self, wanted: State) -> None:
        """Take one step of the commit protocol and make it durable.

        Raises IllegalStep; JournalUnwritable with the state as it was.
        """
        before, self.record.state = self.record.state, advance(self.record.state, wanted)
        try:
            # The process stands still: it need not wait for the disk where either record leads to the same.
            self.journal.write(self.record, sync=recovery(wanted) is not recovery(before))
        except OSError as error:
            self.record.state = before
            raise JournalUnwritable(self.pid, self.journal.directory, error) from error

    def settle(self, wanted: State) -> None:
        """Take a step that is true whether it can be written down or not: the end, or back where nothing moved."""
        self.record.state = advance(self.record.state, wanted)
        try:
            self.journal.write(self.record)
        except OSError as error:
            _log.error("journal.unwritable", extra={"pid": self.pid, "why": str(error)})

    async def at(self, step: str) -> None:
        """Be at a named step (see `fault_points`)."""
        await fault_point(self.spec.run_dir, step)


class JournalUnwritable(MosixError):
    """A decision could not be made durable, so it was not made."""

    def __init__(self, pid: int, directory: Path, error: OSError) -> None:
        why = error.strerror or str(error)
        super().__init__("journal", f"The journal {directory} cannot be written ({why}); process {pid} stays.", 255)
