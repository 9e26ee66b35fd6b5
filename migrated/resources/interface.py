"""The interface between the three moves and the kinds of resource.  docs/dev/adding-a-resource.md explains its use.

A kind has up to four classes: a `Check`, a `HomeSide`, a `ReturnSide` and a `GuestSide`.  Every method is a hook that
does nothing by default.  The moves call each hook on all kinds, in the order of `migrated.registry.table`.  Unless it
says otherwise, a hook may raise MosixError or OSError, and the process then stays where it is.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Protocol, TypedDict

from migrated.core.recall import Cause
from migrated.core.refusals import listed
from migrated.criu.dump import DumpRequest
from migrated.deputy.channel import ForwardedSignal
from migrated.deputy.create import Deputy
from migrated.deputy.taken_locks import TakenLock
from migrated.inplace.restore_tree import TreeRestore
from migrated.jail.guest_records import GuestSpec
from migrated.jail.jail import Jail
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import Child
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.mfs.server.inotify_backlog import InotifyBacklog
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.shared_descriptions import SharedDescription
from migrated.probe.fds import Descriptor
from migrated.probe.status import ProcessFacts
from migrated.probe.tree import Survey
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.ptrace.tracee import Tracee
from migrated.relay.guest_table import GuestRelays
from migrated.relay.home_table import HomeRelays
from migrated.wire.link import Link
from migrated.wire.messages import BodyEnded, Captured, Dumped, Message, Prepare
from migrated.wire.recall_messages import RecallWanted
from omprotocol.errors import MosixError

Images = dict[str, bytes]
"""CRIU's images of a tree, without its pages, by file name."""
Tables = dict[int, list[Descriptor]]
"""The descriptors of a tree, by PID."""


class CannotMove(MosixError):
    """The process has a reason to stay at home; it runs on."""

    def __init__(self, pid: int, reasons: list[str]) -> None:
        super().__init__("unmovable", f"Process #{pid} is unmovable: {listed(reasons)}.", 255)
        self.reasons = reasons


class Stays(MosixError):
    """The guest has a reason to stay on its host; it runs on."""

    def __init__(self, why: str) -> None:
        super().__init__("unmovable", why)


class NotInPlace(MosixError):
    """The body cannot be restored into its deputy.  It keeps running, and may still come home as a local guest."""

    def __init__(self, pid: int, reasons: list[str]) -> None:
        text = f"Process #{pid} cannot come home in place: {listed(reasons)}. It goes on where it is."
        super().__init__("not-in-place", text, 255)
        self.reasons = reasons


class Pinned(MosixError, abc.ABC):
    """The process holds something that cannot be handed over, but that programs usually hold only briefly."""

    @abc.abstractmethod
    async def until_released(self, timeout_s: float) -> bool:
        """Wait until the move is worth another attempt; False if that takes too long."""


class Check:
    """Whether a tree may leave home.  One instance per survey; it only reads."""

    def __init__(self, pids: set[int]) -> None:
        self.pids = pids

    def classify(self, tables: Tables) -> Tables:
        """Return `tables` marked with what only the whole tree shows, such as that a socket's peer is outside it."""
        return tables

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[str] | None:
        """Reasons to refuse this descriptor; None leaves it to the kinds that follow."""
        return None

    def process_reasons(self, facts: ProcessFacts, descriptors: list[Descriptor]) -> list[str]:
        """Reasons to refuse one process."""
        return []

    def tree_reasons(self, tree: list[Survey]) -> list[str]:
        """Reasons to refuse the tree as a whole.  The root comes first."""
        return []

    def acquired_reasons(self, pid: int) -> list[str]:
        """On a host: what this process has acquired there that would have kept it at home."""
        return []


@dataclass(eq=False)
class Session:
    """Home's connection with one guest shim.

    `is_local`: the guest shim runs on the home node.  A local guest uses home's files directly, and has no file server.
    """

    node: int
    link: Link
    is_local: bool
    has_file_server: bool
    file_server: Child | None = field(default=None, init=False)


@dataclass
class Move:
    """One move by CRIU, from the host `source` to the host `target`.

    `source` is None when the process leaves home.  Otherwise `dumped` is that host's answer, once it has arrived.
    """

    source: Session | None
    target: Session
    dumped: Dumped | None = None


class FileServerArguments(TypedDict, total=False):
    """The arguments of `mfs.server.server.serve` that the kinds provide, each by one kind."""

    common: Sequence[SharedDescription]
    doors: socket.socket
    kernel_files: Sequence[int]
    locks: Locks
    old_events: InotifyBacklog


class Home(Protocol):
    """What a kind may use of the home shim."""

    @property
    def pid(self) -> int:
        """The root of the tree."""

    @property
    def pids(self) -> list[int]:
        """The root and the descendants that left with it, zombies included."""

    @property
    def tree(self) -> Survey:
        """The tree as it left home, without the descendants that have ended since."""

    @property
    def user(self) -> Credentials:
        """The rights with which home acts for the tree."""

    @property
    def deputies(self) -> dict[int, Deputy]:
        """The deputies by PID, the root's first; empty until the first move is complete."""

    @property
    def session(self) -> Session | None:
        """Where the body runs; None until the first move is complete."""

    @property
    def is_away(self) -> bool:
        """Whether the body runs, and no move is in progress."""

    @property
    def is_recalled(self) -> bool:
        """Whether the move in progress is a recall."""

    @property
    def relays(self) -> HomeRelays:
        """The descriptors that stay at home and are relayed."""

    @property
    def run_dir(self) -> Path:
        """The daemon's run directory."""

    @property
    def work_dir(self) -> Path:
        """This shim's directory, on a tmpfs."""

    @property
    def remote_pids(self) -> range:
        """The PIDs that children forked on a host get."""

    @property
    def carries_cpu_time(self) -> bool:
        """The setting `carry_cpu_time`."""

    @property
    def recall_needed(self) -> asyncio.Event:
        """Set it to have the process brought home, for input that cannot reach its host."""

    @property
    def recalls(self) -> asyncio.Queue[tuple[Link, RecallWanted, float]]:
        """Requests for a recall that is retried, each with the link of the session that it concerns, and the time."""

    def local_pids(self) -> list[int]:
        """The processes of a local guest, by their PIDs on this machine."""

    def is_in_foreground(self) -> bool:
        """Whether the tree's process group is in the foreground of its controlling terminal."""

    def own_pids(self) -> set[int]:
        """The processes that, with their descendants, act for the tree at home: its deputies and shims."""

    def mark_effect(self) -> None:
        """Record that the body has had an effect at home.  Call it before a change not requested over the link."""

    def defer(self, job: Callable[[], Awaitable[None]]) -> None:
        """Run `job` in sequence with the body's stops and its exit.  If a move interrupts it, it is run again."""

    def close_in_deputies(self, numbers: Mapping[int, list[int]]) -> None:
        """Close these descriptors, given by PID, in the deputies."""


class HomeSide:
    """A kind's part in the home shim, from the first move until the process has returned or ended."""

    handles: ClassVar[tuple[type[Message], ...]] = ()
    """The messages that `handle` gets."""

    def __init__(self, home: Home) -> None:
        self.home = home

    # Leaving home.

    async def before_freeze(self) -> None:
        """Do slow work while the tree still runs."""

    def take(self, freezer: Freezer) -> None:
        """Duplicate what stays at home from the frozen tree.  A hook that thaws the tree must freeze it again."""

    def dumping(self, request: DumpRequest) -> AbstractContextManager[None]:
        """Add this kind's options to the dump `request`.  Returns a context that stays entered while CRIU dumps."""
        return contextlib.nullcontext()

    # Every move by CRIU: out, on, or home behind the deputy.

    def open_session(self, session: Session) -> list[socket.socket]:
        """A guest shim is connected.  Returns sockets for its file server, which home closes after the fork."""
        return []

    def file_server_arguments(self, session: Session) -> FileServerArguments:
        """In the file server's process, once the tree is frozen: what this kind gives the server."""
        return {}

    def describe(self, prepare: Prepare, move: Move) -> None:
        """Add this kind's section to `prepare`.  Called before `edit_images` on leaving home, otherwise after it."""

    def edit_images(self, images: Images, move: Move) -> Images:
        """Return the images with this kind's corrections for the target of `move`."""
        return images

    def verify(self, move: Move) -> None:
        """The copy is restored and has not run: the last chance to refuse."""

    def attach(self, session: Session) -> None:
        """The body is about to run at `session`: accept its output.  Input waits for `resume`."""

    def committed(self, move: Move) -> None:
        """The move is journaled, and Go is about to be sent.  Must not fail."""

    def taken_over(self, move: Move) -> None:
        """The copy runs and the originals are deputies: release what was kept for the old location.  Must not fail."""

    def resume(self) -> None:
        """The body runs, after a move or after a failed one: send it input."""

    def close_session(self, session: Session) -> None:
        """Release what belongs to `session`, so that its guest can have no more effects at home.  Idempotent."""

    # While away.  These must not fail.

    def handle(self, message: Message, session: Session) -> None:
        """Act on a message of a type in `handles`, without blocking.  The dispatcher has recorded the effect."""

    def updates(self) -> Iterable[Message]:
        """Messages, such as changed file offsets, to send to the host before the next one that the body can observe."""
        return ()

    def poll(self) -> None:
        """Look for changes that no event announces.  Called four times a second."""

    def release_closed(self) -> None:
        """Close in the deputies what the body has closed.  Called with `poll`, and while only orphans are left."""

    def intercept(self, signal: ForwardedSignal) -> bool:
        """A signal has reached the root's deputy.  True if it is dealt with, and not to be forwarded."""
        return False

    async def allows(self, wanted: RecallWanted) -> bool:
        """Whether this kind makes sure that the process can stay on its host in spite of this request for a recall."""
        return False

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The process could not be brought home, and stays on its host."""

    def before_continue(self) -> None:
        """A signal that may continue a stopped body is about to be forwarded."""

    # Leaving a host.

    def pause(self) -> None:
        """Take no more input for the body."""

    async def settle(self, move: Move | None) -> None:
        """Wait until the input that was taken has reached the host.  `move` is None for a return in place."""

    def detach(self, dumped: Dumped | None) -> None:
        """Before `attach` to another host: requeue the input that the last one has given back, if any."""

    def returning(self, back: Return) -> ReturnSide:
        """Begin a return in place.  May correct `back.states`."""
        return ReturnSide(self.home, back)

    # The end.  These must not fail.

    def killed(self) -> None:
        """The only deputy was killed, and its parent's wait(2) is returning."""

    async def before_exit(self, ended: BodyEnded) -> None:
        """The root has ended on its host: wait, with a timeout, until home has released what the root held."""

    def exited(self, ended: BodyEnded) -> None:
        """The exit is about to be journaled, after which a recovery would end the deputy.  Must be quick."""

    def before_deputy_exit(self, ended: BodyEnded) -> None:
        """The exit is journaled, and the deputy is about to end in the same way."""

    async def flush(self) -> None:
        """The process has ended: wait, with a timeout, until its last output is delivered."""

    def close(self) -> None:
        """Release everything.  Idempotent; `take` may follow."""

    async def linger(self) -> None:
        """After `close`: go on serving a process that has returned, as long as it needs that."""


@dataclass
class Return:
    """One return in place.  `states`: the captured state of each process, the root's first.

    For the report of the move, the kinds set `is_fed` if the shim must go on copying input into a pipe, and `terminal`
    to the path of the process's terminal.
    """

    source: Session
    captured: Captured
    states: list[BodyState]
    is_fed: bool = False
    terminal: str = ""


@dataclass
class ProcessReturn:
    """How the descriptors of one returning process are rebuilt.

    `original`: its survey at departure, or its ancestor's if it was forked on the host; `present`: what its deputy has
    open; `files`: the body's descriptors, without those that it inherits from another returning process.
    """

    state: BodyState
    original: Survey
    present: list[Descriptor]
    files: list[OpenFile]
    inherited: dict[tuple[int, int], tuple[int, int]]
    """For the whole tree: (PID, descriptor) -> (PID, descriptor) where the same open file is restored first."""
    kept: dict[str, int]
    """The /proc/PID/fd link of one of the body's descriptors -> the deputy's descriptor to use for it."""
    injected: dict[int, int] = field(default_factory=dict)
    """A descriptor number of the body -> the shim's descriptor to inject at that number."""
    mapped: dict[str, int] = field(default_factory=dict)
    """Name of a mapping whose file has no path -> the shim's descriptor for that file."""
    locks: list[TakenLock] = field(default_factory=list)


class ReturnSide:
    """A kind's part in one return in place.  The hooks are called in this order; until `finish` it can still fail."""

    def __init__(self, home: Home, back: Return) -> None:
        self.home = home
        self.back = back

    def reasons(self) -> list[str]:
        """Why the tree cannot be restored in place.  Changes nothing."""
        return []

    def prepare(self, present: Tables) -> None:
        """Every process has a deputy now: create what `replacement` will need."""

    def match(self, process: ProcessReturn) -> None:
        """Record in `process` which descriptors its deputy still has, and anything else that this kind restores."""

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for `file`; None leaves it to the kinds that follow."""
        return None

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """The memory is written, and the deputies are held.  `groups`: the tree's process groups."""

    def configure(self) -> None:
        """HOME is journaled: make the changes that would have disturbed relays and proxies, such as socket options."""

    def requeue(self) -> None:
        """Put unread input back into home's sockets and terminal.  Called late, since it cannot always be undone."""

    def finish(self) -> None:
        """The process runs at home, and the body is about to be killed.  Must not fail."""

    def close(self) -> None:
        """Release the shim's own descriptors, whatever the outcome."""


class Guest(Protocol):
    """What a kind may use of the guest shim."""

    @property
    def spec(self) -> GuestSpec:
        """The guest's specification, from the daemon that admitted it."""

    @property
    def link(self) -> Link:
        """The connection to home."""

    @property
    def relays(self) -> GuestRelays:
        """The host's ends of the descriptors that stay at home."""

    @property
    def jail(self) -> Jail:
        """The guest's jail.  Available after `prepare`."""

    @property
    def body(self) -> int:
        """The root's PID on this machine, from `restored` on."""

    @property
    def home_revision(self) -> int:
        """The home shim's `core.compatibility.REVISION`, from `prepare` on."""

    def recall(self, listener: int, call: InterceptedCall, cause: Cause, name: str = "") -> None:
        """Hold an intercepted call until the process is at home, where it starts over.  Raises ProcessGone."""

    def post_output(self, message: Message) -> None:
        """Send a relay's message to home."""


@dataclass
class Arrival:
    """One restore on a host.  `configured` completes when every kind's `configure` has."""

    prepare: Prepare
    images_dir: str
    configured: Awaitable[None] = field(init=False)
    host_pids: dict[int, int] = field(default_factory=dict)
    """From `restored` on: PID in the jail -> PID on this machine."""
    options: dict[str, Any] = field(default_factory=dict)
    """Further arguments of the jail's restore request."""

    def needs_adjusting(self) -> None:
        """In `prepare`: ask for `adjust` to be called, which otherwise it may not be."""
        self.prepare.jail["lacks_state"] = True


@dataclass
class Departure:
    """One attempt to leave a host.  `pids`: the frozen tree, by PIDs on this machine.

    `states` is None for a move by CRIU, and holds the captured states for a return in place.
    """

    pids: list[int]
    answer: Captured | Dumped
    host_pids: dict[int, int] = field(default_factory=dict)
    """For `dumping`: PID in the jail -> PID on this machine."""
    states: dict[int, BodyState] | None = None
    room_bytes: int = 8 << 20
    """What `save` may still put into the answer, which is one frame."""

    @property
    def files(self) -> dict[int, list[OpenFile]]:
        """The captured descriptors, by PID."""
        return {pid: state.files for pid, state in (self.states or {}).items()}

    def reserve(self, parts: Iterable[bytes]) -> bool:
        """Reserve room for `parts` in the answer to home, and return whether they fit.

        If not, the caller leaves them out, and the tree returns as a local guest.
        """
        size_bytes = sum(map(len, parts))
        if size_bytes > self.room_bytes:
            return False
        self.room_bytes -= size_bytes
        return True


class GuestSide:
    """A kind's part in the guest shim, for one guest."""

    handles: ClassVar[tuple[type[Message], ...]] = ()
    """The messages that `handle` gets."""
    relayed: ClassVar[tuple[str, ...]] = ()
    """The values of `RelaySpec.kind` for which it creates the host's ends."""
    syscalls: ClassVar[Collection[int]] = ()
    """The intercepted system calls that `intercept` gets."""

    def __init__(self, guest: Guest) -> None:
        self.guest = guest

    # Arriving, in this order.  ValueError and KeyError also fail the move cleanly.

    def prepare(self, arrival: Arrival) -> None:
        """Read this kind's section.  The jail does not exist yet, and `arrival.prepare.jail` can be changed."""

    async def configure(self, arrival: Arrival) -> None:
        """Set up this kind's part of the jail, which is now built.  Runs concurrently with the dump and the restore."""

    async def before_restore(self, arrival: Arrival) -> None:
        """The images are there: create the relays that CRIU is to inherit."""

    def restored(self, arrival: Arrival) -> None:
        """The processes exist, with all their descriptors."""

    async def at_barrier(self, arrival: Arrival) -> None:
        """The copy is complete: the last chance to refuse."""

    def before_start(self, arrival: Arrival) -> None:
        """Home has committed the move, and the copy is about to start."""

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]], *, is_confined: bool) -> None:
        """Inject system calls into the threads `held` by PID.  `is_confined`: the tree has seccomp filters."""

    def resume(self) -> None:
        """The body runs, for the first time or after a failed move."""

    # While it runs.

    async def run(self) -> None:
        """The kind's background task, until it is cancelled."""

    def handle(self, message: Message) -> None:
        """Act on a message of a type in `handles`, without blocking."""

    async def obey(self, message: Message) -> None:
        """Like `handle`, for a message that is delivered as an order: the next order waits until this returns."""
        self.handle(message)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        """Return True if this kind will answer the intercepted call.  If no kind does, the kernel runs the call."""
        return False

    @property
    def is_busy(self) -> bool:
        """Whether an intercepted call still waits for its answer.  No freeze begins meanwhile."""
        return False

    def updates(self) -> Iterable[Message]:
        """Messages, such as changed file offsets, to send home before the next one that a program there can observe."""
        return ()

    def drain(self) -> None:
        """The body has stopped or ended, and its remaining output is about to be sent."""

    def poll(self) -> None:
        """Look for changes that no event announces.  Called between two renewals of the lease."""

    # Leaving, in this order.

    async def before_capture(self) -> None:
        """Home sends no more input, and the tree still runs.  Only for a return in place."""

    async def obstacle(self, pids: list[int]) -> str:
        """Why CRIU cannot dump the frozen tree at this moment; it then runs briefly and is frozen again."""
        return ""

    def is_unsettled(self, pids: Collection[int]) -> bool:
        """Whether a slightly later moment would be better for a move, as while a socket is connecting."""
        return False

    def reason_to_stay(self) -> str:
        """Why the frozen tree cannot be moved by CRIU at all."""
        return ""

    async def quiesce(self, departure: Departure) -> None:
        """The tree is frozen: bring home up to date."""

    def detach(self, departure: Departure) -> None:
        """All output is sent, and unread input is about to be taken back: give every descriptor its relay."""

    def dumping(self, departure: Departure) -> AbstractContextManager[None]:
        """Read the state that CRIU's images will lack.  Returns a context that stays entered while CRIU dumps."""
        return contextlib.nullcontext()

    async def save(self, departure: Departure) -> None:
        """Add this kind's sections to the answer."""

    def cancel(self) -> None:
        """The body stays: undo `detach` and `save`."""

    # The end.

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        """The root has ended: add to `ended` before it is sent home.  `cpu_s`: its user and system time here."""

    def close(self) -> None:
        """The jail is gone: release everything."""


def _no_correction(images_dir: str, pids: Sequence[int]) -> None:
    return None


@dataclass(frozen=True)
class Resource:
    """One kind of resource.  `refresh_images` corrects a finished dump of the frozen `pids`, at home or on a host."""

    name: str
    check: type[Check] = Check
    home: type[HomeSide] = HomeSide
    guest: type[GuestSide] = GuestSide
    refresh_images: Callable[[str, Sequence[int]], None] = _no_correction
