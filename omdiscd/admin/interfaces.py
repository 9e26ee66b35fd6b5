"""The interfaces through which administration uses membership, migration and the balancer.

They let each part be tested alone. The only implementation here is `NoMigration`.
"""

import asyncio
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

from balancer.allowance import Allowance
from migrated.core.hints import NO_HINTS, Hints
from migrated.core.lock_use import LockUse
from migrated.core.recovery.outlook import LossOutlook
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.peer import Progress

MoveTarget = int | Literal["home", "balance"]


@dataclass(frozen=True, slots=True)
class GuestHere:
    """A guest on this node. `pid` is its PID on this machine, `home_pid` its PID on its home node.

    `came_from` is the node it ran on before, `hints` what that node's balancer passed on. If `gid` is None, read it
    from /proc.
    """

    pid: int
    home: int
    home_pid: int
    uid: int
    gid: int | None = None
    nmigs: int = 1
    command: str = ""
    came_from: int = 0
    hints: Hints = NO_HINTS
    is_placed: bool = False
    """Its program was started here, in a standing jail."""
    user: str = ""
    """The name that `uid` has at home, if it has one."""


@dataclass(frozen=True, slots=True)
class ProcessAway:
    """A process of this home node that runs on `node`. `members`: the PIDs of the descendants that left too."""

    pid: int
    node: int
    nmigs: int = 1
    members: tuple[int, ...] = ()
    is_placed: bool = False
    """Its program was started there."""
    forked: tuple[int, ...] = ()
    """The PIDs of the descendants that were forked on a host."""

    @property
    def tree(self) -> tuple[int, ...]:
        """The PIDs of the process and its descendants."""
        return (self.pid, *self.members, *self.forked)


@dataclass(frozen=True, slots=True)
class Usage:
    """The resource usage of a migrated process on its host; the local /proc shows only the deputy."""

    cpu_s: float
    rss_bytes: int
    run_delay_s: float = 0.0
    is_waiting: bool = False
    """True while its host is unreachable, so that the process is paused there."""
    kept_for_s: float | None = None
    """For how much longer it can wait before its host kills it; None if that is not known."""
    outlook: LossOutlook = field(default_factory=LossOutlook)
    has_children: bool = False
    """True for the root of a tree, also if the others were forked on the host."""
    locks: LockUse | None = None
    descendants: Mapping[int, tuple[float, int]] = field(default_factory=dict)
    """For the root of a tree: the CPU seconds and resident bytes of the others, by PID."""
    failed_recall: str = ""
    """If it waits for a recall that has failed so far: the sentence that says why."""
    swap_bytes: int = 0
    """What its host has swapped out of its tree."""
    serving_s: float | None = None
    """For a placed process: a clock of its share of its placer's CPU time."""
    tree_bytes: int = 0
    """The memory that a return of its tree takes; 0 if its shim does not say."""

    @property
    def has_slow_queue(self) -> bool:
        """See LockUse."""
        return self.locks is not None and self.locks.has_slow_queue


class MigrationControl(Protocol):
    """The part of the migration service that administration uses. No method may block the event loop."""

    def guests(self) -> Sequence[GuestHere]:
        """Guests on this node now."""

    def away(self) -> Sequence[ProcessAway]:
        """Processes of this node that run elsewhere now."""

    def nmigs(self, pid: int) -> int:
        """How often this local process has moved since it started; 0 for one that never did."""

    def moved(self) -> Container[int]:
        """The PIDs for which `nmigs` may not be 0. That reads /proc, and this does not."""

    def cantmove(self, pid: int) -> Sequence[str]:
        """Why the local process cannot move, as openMosix's `cantmove` keywords; empty when it can."""

    async def reasons_of(self, pids: Collection[int]) -> Mapping[int, Sequence[str]]:
        """`cantmove` of each process for a client, by a reader. A process that has ended has no reasons."""

    async def read[Result](self, reading: Callable[[], Result]) -> Result:
        """See `omdiscd.io.readers.Readers.read`."""

    async def usage(self, pid: int) -> Usage | None:
        """The usage of a migrated process on its host, or None if unknown. Applies its own timeout."""

    async def move(self, pid: int, to: MoveTarget, progress: Progress, hints: Hints | None = None) -> Mapping[str, Any]:
        """Move a process whose home is here. Returns when it runs there. Raises MosixError; cancellable."""

    async def send_guest(
        self, pid: int, to: MoveTarget, hints: Hints | None = None, cause: str = ""
    ) -> Mapping[str, Any]:
        """Ask the guest's home node to move it. Returns the report of `move` once it has left. Raises MosixError."""


class NoMigration:
    """The `MigrationControl` of a node without migration: no guests and no migrated processes."""

    def guests(self) -> Sequence[GuestHere]:
        return ()

    def away(self) -> Sequence[ProcessAway]:
        return ()

    def nmigs(self, pid: int) -> int:
        return 0

    def moved(self) -> Container[int]:
        return ()

    def cantmove(self, pid: int) -> Sequence[str]:
        return ()

    async def reasons_of(self, pids: Collection[int]) -> Mapping[int, Sequence[str]]:
        return dict.fromkeys(pids, ())

    async def read[Result](self, reading: Callable[[], Result]) -> Result:
        return await asyncio.to_thread(reading)

    async def usage(self, pid: int) -> Usage | None:
        return None

    async def move(self, pid: int, to: MoveTarget, progress: Progress, hints: Hints | None = None) -> Mapping[str, Any]:
        raise MosixError("no-migration", "Migration is not available on this node.", EXIT_FAILED)

    async def send_guest(
        self, pid: int, to: MoveTarget, hints: Hints | None = None, cause: str = ""
    ) -> Mapping[str, Any]:
        raise MosixError("no-migration", "Migration is not available on this node.", EXIT_FAILED)


class ClusterView(Protocol):
    """The part of membership that administration uses."""

    @property
    def own_node(self) -> int:
        """Number of this node; 0 while openMosix is not configured."""

    def nodes(self) -> Sequence[tuple[int, str]]:
        """All configured nodes with their primary addresses, this one included, by number."""

    def address_of(self, node: int) -> str | None:
        """The primary address of a configured node, else None. Takes constant time."""

    def is_up(self, node: int) -> bool:
        """Whether the node is believed to be alive."""

    async def call(self, node: int, verb: str, args: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        """Call a verb on another node. Raises MosixError (PeerUnreachable, PeerRefused) within `timeout_s`."""


class LendingState(Protocol):
    """The part of lending that administration uses."""

    @property
    def is_on(self) -> bool:
        """Whether this node is a lent machine."""

    @property
    def is_owner_active(self) -> bool:
        """Whether it takes no guests now because its owner is using it."""

    @property
    def allowance(self) -> Allowance:
        """What its guests may take."""


class LoadSource(Protocol):
    """Where the load of this node comes from."""

    def sample(self, speed: int) -> None:
        """Called once a second with the node's speed; must not block."""

    @property
    def local(self) -> int:
        """Load in raw units: 100 is one process on one standard processor."""

    @property
    def utilizability(self) -> int:
        """The usable CPU capacity in per cent: 100 per CPU, less while the node is paging."""
