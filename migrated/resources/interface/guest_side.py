"""A resource kind's part in the guest shim, and what it may use of that shim."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, ClassVar, Protocol

from migrated.core.recall import Cause
from migrated.jail.guest_records import GuestSpec
from migrated.jail.jail import Jail
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.ptrace.tracee import Tracee
from migrated.relay.guest_table import GuestRelays
from migrated.wire.link import Link
from migrated.wire.messages import BodyEnded, Captured, Dumped, Message, Prepare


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
