"""The interface between the three moves and the kinds of resource.  docs/dev/adding-a-resource.md explains its use.

A kind has up to four classes: a `Check`, a `HomeSide`, a `ReturnSide` and a `GuestSide`.  Every method is a hook that
does nothing by default.  The moves call each hook on all kinds, in the order of `migrated.registry.table`.  Unless it
says otherwise, a hook may raise MosixError or OSError, and the process then stays where it is.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Protocol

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
    """The body cannot be restored into its deputy; it runs on, and may still come home behind the deputy."""

    def __init__(self, pid: int, reasons: list[str]) -> None:
        text = f"Process #{pid} cannot come home in place: {listed(reasons)}. It goes on where it is."
        super().__init__("not-in-place", text, 255)
        self.reasons = reasons


class Pinned(MosixError):
    """The process holds something that cannot be handed over, but that programs usually hold only briefly."""

    async def until_released(self, timeout_s: float) -> bool:
        """Wait until the move is worth another attempt; False if that takes too long."""
        raise NotImplementedError


class Check:
    """Whether a tree may leave home.  One instance per survey; it only reads."""

    def __init__(self, pids: set[int]) -> None:
        self.pids = pids

    def classify(self, tables: Tables) -> Tables:
        """The tables, with what only the whole tree shows: that a socket leads outside it, for example."""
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
    """Home's connection with one guest shim.  `is_local`: that runs on the home node.

    A body behind its deputy uses home's files directly, and has no file server.
    """

    node: int
    link: Link
    is_local: bool
    has_file_server: bool
    file_server: Child | None = field(default=None, init=False)


@dataclass
class Move:
    """One move by CRIU.  `source` is None when the process leaves home; otherwise `dumped` is its answer, once in."""

    source: Session | None
    target: Session
    dumped: Dumped | None = None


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

    def local_pids(self) -> list[int]:
        """The processes of a body that runs behind its deputy, by their PIDs on this machine."""

    def is_in_foreground(self) -> bool:
        """Whether the tree's process group is in the foreground of its controlling terminal."""

    def mark_effect(self) -> None:
        """Call before a change at home that the body has asked for by another way than a message."""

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
        """The tree is frozen: take copies of what stays at home.  It must be frozen again afterwards."""

    def dumping(self, request: DumpRequest) -> AbstractContextManager[None]:
        """Add to the request; the result is held while CRIU dumps."""
        return contextlib.nullcontext()

    # Every move by CRIU: out, on, or home behind the deputy.

    def open_session(self, session: Session) -> list[socket.socket]:
        """A guest shim is connected.  Returns sockets for its file server, which home closes after the fork."""
        return []

    def file_server_arguments(self, session: Session) -> dict[str, Any]:
        """In the file server's process, once the tree is frozen: keyword arguments for `mfs.server.server.serve`."""
        return {}

    def describe(self, prepare: Prepare, move: Move) -> None:
        """Add this kind's section.  On leaving home this comes before `edit_images`, otherwise after it."""

    def edit_images(self, images: Images, move: Move) -> Images:
        """The images as the target needs them."""
        return images

    def verify(self, move: Move) -> None:
        """The copy is restored and has not run: the last chance to refuse."""

    def attach(self, session: Session) -> None:
        """The body is about to run there: accept its output.  Input waits for `resume`."""

    def committed(self, move: Move) -> None:
        """The move is journaled, and Go is about to be sent.  Must not fail."""

    def taken_over(self, move: Move) -> None:
        """The copy runs, and the originals are deputies: give up what the source had.  Must not fail."""

    def resume(self) -> None:
        """The body runs, after a move or after a failed one: send it input."""

    def close_session(self, session: Session) -> None:
        """Nothing of this guest may have an effect any more.  Idempotent."""

    # While away.  These must not fail.

    def handle(self, message: Message, session: Session) -> None:
        """Act on one of `handles`, without waiting.  The dispatcher has marked the effect."""

    def updates(self) -> Iterable[Message]:
        """What must reach the guest before the next observable message."""
        return ()

    def poll(self) -> None:
        """Look for changes that no event announces.  Called four times a second."""

    def release_closed(self) -> None:
        """Close in the deputies what the body has closed.  Called with `poll`, and while only orphans are left."""

    def intercept(self, signal: ForwardedSignal) -> bool:
        """A signal has reached the root's deputy.  True if it is dealt with, and not to be forwarded."""
        return False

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
        """The root has ended on its host: wait, not for ever, until home has released what it held."""

    def exited(self, ended: BodyEnded) -> None:
        """The exit is about to be journaled, after which a recovery would end the deputy.  Must be quick."""

    def before_deputy_exit(self, ended: BodyEnded) -> None:
        """The exit is journaled, and the deputy is about to end in the same way."""

    async def flush(self) -> None:
        """The process has ended: wait, not for ever, until its last output is delivered."""

    def close(self) -> None:
        """Release everything.  Idempotent; `take` may follow."""

    async def linger(self) -> None:
        """After `close`: go on serving a process that has returned, as long as it needs that."""


@dataclass
class Return:
    """One return in place.  `states`: the root's first.  The last two fields go into the report of the move."""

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
    """For the whole tree: PID and descriptor -> those of the process that is restored with that description first."""
    kept: dict[str, int]
    """The body's link of a descriptor -> the deputy's descriptor that stands for it."""
    injected: dict[int, int] = field(default_factory=dict)
    """The body's number of a descriptor -> one of the shim's, to be put there."""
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
        """Add to `process` what its deputy still has, and what else this kind restores."""

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for `file`; None leaves it to the kinds that follow."""
        return None

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """The memory is written, and the deputies are held.  `groups`: the tree's process groups."""

    def configure(self) -> None:
        """HOME is journaled: change what the relays and proxies could not use afterwards."""

    def requeue(self) -> None:
        """Put unread input back where it cannot be taken out again."""

    def finish(self) -> None:
        """The process runs at home, and the body is about to be killed.  Must not fail."""

    def close(self) -> None:
        """Release the shim's own descriptors, whatever the outcome."""


class Guest(Protocol):
    """What a kind may use of the guest shim."""

    @property
    def spec(self) -> GuestSpec:
        """What the daemon has admitted."""

    @property
    def link(self) -> Link:
        """The connection to home."""

    @property
    def relays(self) -> GuestRelays:
        """The host's ends of the descriptors that stay at home."""

    @property
    def jail(self) -> Jail:
        """Available after `prepare`."""

    @property
    def body(self) -> int:
        """The root's PID on this machine, from `restored` on."""

    def post_output(self, message: Message) -> None:
        """Send a message of a relay, after whatever home must know before it."""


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
        """Take room for these in the answer.  What does not fit is left out: the tree returns behind its deputy."""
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
        """The jail is built.  Runs concurrently with the dump and the restore."""

    async def before_restore(self, arrival: Arrival) -> None:
        """The images are there: create the relays that CRIU is to inherit."""

    def restored(self, arrival: Arrival) -> None:
        """The processes exist, with all their descriptors."""

    async def at_barrier(self, arrival: Arrival) -> None:
        """The copy is complete: the last chance to refuse."""

    def before_start(self, arrival: Arrival) -> None:
        """Home has committed."""

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]], *, is_confined: bool) -> None:
        """Inject system calls into the threads `held` by PID.  `is_confined`: the tree has seccomp filters."""

    def resume(self) -> None:
        """The body runs, for the first time or after a failed move."""

    # While it runs.

    async def run(self) -> None:
        """The kind's background task, until it is cancelled."""

    def handle(self, message: Message) -> None:
        """Act on one of `handles`, without waiting."""

    async def obey(self, message: Message) -> None:
        """Act on one of `handles` that is delivered as an order."""
        self.handle(message)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        """True if this kind sees to the answer.  If no kind does, the kernel runs the call."""
        return False

    @property
    def is_busy(self) -> bool:
        """Whether an intercepted call still waits for its answer.  No freeze begins meanwhile."""
        return False

    def updates(self) -> Iterable[Message]:
        """What must reach home before the next observable message."""
        return ()

    def before_output(self) -> None:
        """Output of the body is about to be sent: tell home what its reader may rely on."""

    def drain(self) -> None:
        """The body has stopped or ended, and its remaining output is about to be sent."""

    def poll(self) -> None:
        """Look for changes that no event announces.  Called between two leases."""

    # Leaving, in this order.

    async def before_capture(self) -> None:
        """Home sends no more input, and the tree still runs.  Only for a return in place."""

    async def obstacle(self, pids: list[int]) -> str:
        """Why CRIU cannot dump the frozen tree at this moment; it then runs briefly and is frozen again."""
        return ""

    def is_unsettled(self, pids: Collection[int]) -> bool:
        """Whether a slightly later moment would be better."""
        return False

    def reason_to_stay(self) -> str:
        """Why the frozen tree cannot be moved by CRIU at all."""
        return ""

    async def quiesce(self, departure: Departure) -> None:
        """The tree is frozen: bring home up to date."""

    def detach(self, departure: Departure) -> None:
        """All output is sent, and unread input is about to be taken back: give every descriptor its relay."""

    def dumping(self, departure: Departure) -> AbstractContextManager[None]:
        """Read what CRIU's images lack; the result is held while CRIU dumps."""
        return contextlib.nullcontext()

    async def save(self, departure: Departure) -> None:
        """Add this kind's sections to the answer."""

    def cancel(self) -> None:
        """The body stays: undo `detach` and `save`."""

    # The end.

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        """The root has ended, having used so much user and system time here: complete `ended` before it is sent."""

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
