"""A resource kind's part in the guest shim, and what it may use of that shim."""

import asyncio
import contextlib
import enum
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple, Protocol

from migrated.core.file_locks import LockTarget
from migrated.core.recall import Cause
from migrated.inplace.attachments import Attachments
from migrated.jail.guest_records import GuestSpec
from migrated.jail.interface import TreeJail
from migrated.jail.needs import JailNeeds
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.idle_watch import IdleWatch
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.ptrace.tracee import Tracee
from migrated.relay.ends import Post
from migrated.relay.guest_table import GuestRelays
from migrated.relay.output_order import OutputOrder
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import BodyEnded, Captured, Dumped, Message, Prepare
from omprotocol.known_programs import UNKNOWN, ProgramProfile


class Guest(Protocol):
    """What a kind may use of the guest shim."""

    @property
    def spec(self) -> GuestSpec:
        """The guest's specification, from the daemon that admitted it."""

    @property
    def link(self) -> MessageLink:
        """The connection to home."""

    @property
    def relays(self) -> GuestRelays:
        """The host's ends of the descriptors that stay at home."""

    @property
    def jail(self) -> TreeJail:
        """The guest's jail.  Available after the kinds' constructors."""

    @property
    def body(self) -> int:
        """The root's PID on this machine, from `at_barrier` on."""

    @property
    def idle(self) -> IdleWatch:
        """Suspends polls while the job is idle."""

    @property
    def cleanup(self) -> contextlib.ExitStack:
        """Holds what the kinds have opened.  It is closed when the jail is gone."""

    def adjust_program(self, tracee: Tracee) -> None:
        """Call `GuestSide.adjust_program` of every kind."""

    def recall(
        self,
        listener: int,
        call: InterceptedCall,
        cause: Cause,
        name: str = "",
        lock: LockTarget | None = None,
        on_allowed: Callable[[], object] | None = None,
    ) -> None:
        """Hold an intercepted call until the process is at home, where it starts over.  Raises ProcessGone.

        A held call is intercepted anew every few seconds.  So let further calls pass only from `on_allowed` on, which
        is called if home lets this call run on the host.
        """

    @property
    def outputs(self) -> OutputOrder:
        """Keeps the body's later actions behind its output."""

    @property
    def post_output(self) -> Post:
        """Sends a relay's message to home.  A source that is given it is read in order with the other outputs."""


@dataclass
class Arrival:
    """The making of one body on a host."""

    prepare: Prepare
    tasks: list[asyncio.Task[None]]
    """The background work, in order.  The first task ends when the jail is built."""
    needs: JailNeeds = field(default_factory=JailNeeds)
    """For the kinds' constructors to fill in."""
    locked_inodes: set[int] = field(default_factory=set)
    """After the kinds' constructors: the inode numbers of the files on which a deputy holds a lock."""
    images_dir: str | None = None
    """From `before_body` on: CRIU's images, or None if the body is made in another way."""
    is_confined: bool = False
    """From `before_body` on: whether the tree has seccomp filters of its own.  An injected call may kill it."""
    host_pids: dict[int, int] = field(default_factory=dict)
    """From `at_barrier` on: PID in the jail -> PID on this machine."""
    streamed_bytes: int = 0
    """What the last pass of the page stream has carried."""
    memory_at_home: Callable[[int, int], str] | None = None
    """For a constructor to set: names what a thread has at an address, if a fault there needs a recall; else ""."""
    profile: ProgramProfile = UNKNOWN
    """What is known about the body because of the jail that it is in."""

    def in_background(self, work: Callable[[], Awaitable[None]]) -> Awaitable[None]:
        """Run `work` once the jail is built and all earlier work has ended, while the body is being made.

        Work that a constructor begins has ended before `at_barrier`, and all work before home can commit.
        """
        earlier = self.tasks[-1]

        async def run() -> None:
            await earlier
            await work()

        self.tasks.append(asyncio.create_task(run(), name="set-up of a resource"))
        return self.tasks[-1]


class Severity(enum.Enum):
    """What an obstacle means for a move."""

    UNSETTLED = enum.auto()
    """A slightly later moment would be better, as while a socket is connecting.  The move waits only briefly."""
    TRANSIENT = enum.auto()
    """No dump is possible at this moment.  The tree runs briefly and is frozen again."""
    LASTING = enum.auto()
    """No dump is possible, and waiting does not help."""


class Obstacle(NamedTuple):
    """A reason not to move a tree now."""

    why: str
    severity: Severity


class Emulator(Protocol):
    """Answers intercepted system calls, not all of them at once."""

    @property
    def is_busy(self) -> bool:
        """Whether a call still waits for its answer."""


@dataclass
class Departure:
    """One attempt to leave a host.  `pids`: the frozen tree, by PIDs on this machine.

    `states` is None for a move by CRIU, and holds the captured states for a return in place.
    """

    pids: list[int]
    answer: Captured | Dumped
    host_pids: dict[int, int] = field(default_factory=dict)
    """While `saving` a dump: PID in the jail -> PID on this machine."""
    images_dir: str | None = None
    """For a move by CRIU: the directory that has the images when `saving` ends."""
    states: dict[int, BodyState] | None = None
    room_bytes: int = 8 << 20
    """What the kinds may still put into the answer."""
    attachments: Attachments | None = None
    """For data of any size.  None for a recovery point, and if home does not take them."""
    unheld: list[OpenFile] = field(default_factory=list)
    """From `detaching` on: the shim's copies of the open files that are only in a queue of the tree."""

    @property
    def files(self) -> dict[int, list[OpenFile]]:
        """The captured descriptors, by PID.  Those in `unheld` are listed as the shim's."""
        files = {pid: state.files for pid, state in (self.states or {}).items()}
        return files | {os.getpid(): self.unheld} if self.unheld else files

    @property
    def tree(self) -> dict[int, int]:
        """`host_pids` without the jail's own processes."""
        return {inner: pid for inner, pid in self.host_pids.items() if pid in self.pids}

    def reserve(self, parts: Iterable[bytes]) -> bool:
        """Reserve room for `parts` in the answer to home, and return whether they fit.

        If not, the caller leaves them out.  Room is limited only for a recovery point.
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

    # Arriving, in this order.  ValueError and KeyError also fail the move cleanly.

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        """Read this kind's section, and fill in `arrival.needs`.  The jail does not exist yet."""
        self.guest = guest
        self.emulators: list[Emulator] = []
        """Where the calls that `intercept` has taken wait.  No freeze begins while one of them is busy."""

    async def before_body(self, arrival: Arrival) -> None:
        """The jail is built: create the relays that the body is to inherit."""

    def at_barrier(self, arrival: Arrival) -> None:
        """The body is complete, with all its descriptors, and has not run.  This is the last chance to refuse."""

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        """Home has committed the move: inject system calls into the threads `held` by PID."""

    def resume(self) -> None:
        """The body runs: for the first time, or after a departure, which this undoes however far it has got."""

    # While it runs.

    async def run(self) -> None:
        """The kind's background task, until it is cancelled."""

    def handle(self, message: Message) -> Awaitable[None] | None:
        """Act on a message of a type in `handles`, without blocking.

        Only for a message that is delivered as an order, it may return work that the next order must wait for.
        """
        return None

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        """Return True if this kind will answer the intercepted call.  If no kind does, the kernel runs the call."""
        return False

    def adjust_program(self, tracee: Tracee) -> None:
        """In a thread: a process of a moved tree is stopped at the start of a program, and has only one thread."""

    def correct_stat(self, pid: int, fields: list[str]) -> None:
        """In a thread: correct the fields after the name that a process of this machine reads in its /proc/PID/stat."""

    def updates(self) -> Iterable[Message]:
        """Messages to send home before the next one that a program there can observe."""
        return ()

    # Leaving, in this order.  Contexts are entered in the order of the kinds, and left in reverse.

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        """Why the tree should not move now.

        `for_dump`: it is frozen, and CRIU is to dump it.  Otherwise it may be running, and only UNSETTLED applies.
        """
        return []

    async def frozen(self) -> None:
        """The tree stays frozen, and its state is read next: change nothing of it until `resume`."""

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        """Encloses the sending of the frozen tree's last output.

        Before it, bring home up to date.  After it, give every descriptor its relay; unread input is taken back next.
        """
        yield

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        """Encloses CRIU's dump, or nothing for a return in place: add this kind's sections to the answer."""
        yield

    # The end.

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        """The root has ended: add to `ended` before it is sent home.  `cpu_s`: its user and system time here."""

    async def flush(self) -> None:
        """No process of the tree is left: wait until home has its last output."""
