"""A resource kind's part in a restore in place."""

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from migrated.deputy.taken_locks import TakenLock
from migrated.inplace.attachments import Attachments
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.clock import now
from migrated.probe.fds import Descriptor
from migrated.probe.tree import Survey
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.interface.home import Home, Session
from migrated.wire.messages import Captured
from omprotocol.reason import Reason

_GRACE_S, _FORGOTTEN_S = 1.0, 20.0


@dataclass
class Return:
    """One return in place.  `states`: the captured state of each process, the root's first.

    `reasons`: why the tree cannot be restored in place.  `is_home` is set once the process runs at home.  A kind sets
    `needs_shim` if the shim must go on supplying the process's input.
    """

    source: Session
    captured: Captured
    states: list[BodyState]
    attachments: Attachments = field(default_factory=Attachments)
    reasons: list[Reason] = field(default_factory=list)
    is_home: bool = False
    needs_shim: bool = False
    sides: Sequence[ReturnSide] = ()
    locked_in_flight: dict[int, int] = field(default_factory=dict)
    """`OpenFile.fd` of a file that is only in flight -> the shim's descriptor that holds its flock(2) lock."""

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        """The first descriptor that a kind offers for `file`.  All kinds must have been asked to `match`."""
        offered = (side.replacement(process, file) for side in self.sides)
        return next((fd for fd in offered if fd is not None), None)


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
    """Name of a mapped file or working directory that has no path -> the shim's descriptor for that file."""
    locks: list[TakenLock] = field(default_factory=list)


class GracePeriod:
    """The time that a process gets to remove an obstacle itself, before a return does that at a lasting cost."""

    def __init__(self) -> None:
        self._first_at = self._last_at = -math.inf

    @property
    def is_over(self) -> bool:
        """Whether the obstacle has prevented attempts for long enough."""
        return self._first_at + _GRACE_S < now() < self._last_at + _FORGOTTEN_S

    def note_failure(self) -> None:
        """The obstacle has prevented an attempt."""
        if now() > self._last_at + _FORGOTTEN_S:
            self._first_at = now()
        self._last_at = now()


class ReturnSide:
    """A kind's part in one return in place.  The hooks are called in this order, and all but the last may fail."""

    def __init__(self, home: Home, back: Return) -> None:
        self.home = home
        self.back = back

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        """Every process has a deputy: record which descriptors that still has, and what else this kind restores."""

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for `file`; None leaves it to the kinds that follow."""
        return None

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """The memory is written, and the deputies are held.  `groups`: the tree's process groups."""

    def configure(self) -> None:
        """Only `requeue` can still fail: make the changes that would disturb relays and proxies, as options do."""

    def requeue(self) -> None:
        """Put unread input back into home's sockets and terminal.  Called late, since it cannot always be undone."""

    def let_go(self) -> None:
        """The processes are about to run: close what helpers still have open of their files.  This must not fail.

        A process that closes such a file at once must be able to execute it, and must have released its lock.
        The other end of a pipe or socket must see the close at once, too.
        """
