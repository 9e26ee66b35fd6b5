"""A resource kind's part in the home shim."""

import contextlib
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import ClassVar

from migrated.criu.dump import DumpRequest
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Captured, Dumped, Message, Prepare

Images = dict[str, bytes]
"""CRIU's images of a tree, without its pages, by file name."""


@dataclass
class HomeDump:
    """A dump of the originals that is about to begin.  `conditions` stay entered while CRIU runs."""

    request: DumpRequest
    conditions: list[AbstractContextManager[object]] = field(default_factory=list)


@dataclass
class Move:
    """One move to the host `target`: out if `source` is None, otherwise on from that host.

    `dump` is set if CRIU dumps the originals at home.  `dumped` is the answer of `source`, once it has arrived.
    `images` are those of either dump, during `restoring`.
    """

    source: Session | None
    target: Session
    dump: HomeDump | None = None
    dumped: Dumped | None = None
    images: Images = field(default_factory=dict)


class HomeSide:
    """A kind's part in the home shim, from the first move until the process has returned or ended.

    A hook that returns a context stands for a span of time.  The contexts of all kinds are entered in the order of the
    table, and left in the same order.
    """

    handles: ClassVar[tuple[type[Message], ...]] = ()
    """The messages that `handle` gets."""

    def __init__(self, home: Home) -> None:
        self.home = home

    # A move.

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        """The tree is about to be frozen: at home if `source` is None, otherwise on that host.

        Do slow work while it still runs.  Take no more input for a body, and wait until it has what was taken.
        `is_dumped` is false for a return in place.
        """

    def holding(self) -> AbstractContextManager[None]:
        """Enter: duplicate what stays at home from the frozen originals.

        Leave: release it, because the move has failed, or the process has returned or ended.  Must not fail then.
        """
        return contextlib.nullcontext()

    def inject(self, freezer: Freezer) -> None:
        """Follows `holding`: do what needs injected calls.  That thaws the originals, so freeze them again."""

    def serving(self, session: Session) -> AbstractContextManager[FileServerPart | None]:
        """Enter: a guest shim is connected.  Yields this kind's part of the file server, if the session has one.

        Leave: release what belongs to `session`, so that its guest can have no more effects.  Must not fail then.
        """
        return contextlib.nullcontext()

    def describe(self, prepare: Prepare, move: Move) -> None:
        """The tree is frozen: add this kind's section to `prepare`, and its options to `move.dump`."""

    def restoring(self, prepare: Prepare, move: Move) -> AbstractContextManager[None]:
        """Enter, after `describe`: correct `move.images`.  If `move.source` is set, `prepare` can still be amended.

        Leave without an exception: the copy is restored and has not run.  This is the last chance to refuse.
        """
        return contextlib.nullcontext()

    def switching(self, session: Session, move: Move | None) -> AbstractContextManager[None]:
        """Enter: the body is about to run at `session`, so accept its output.  Input waits for `resume`.

        Leave without an exception: it runs, and the originals are deputies.  Release what was kept for the old
        location; that must not fail.  `move` is None if the body goes back to `session` after a revoked commit.
        """
        return contextlib.nullcontext()

    def save_originals(self, captured: Captured, states: Mapping[int, BodyState]) -> str:
        """While `switching` out: the stopped originals, with these `states` by PID, become a recovery point.

        Add to `captured` what this kind's guest side would.  Returns what the tree has that rules that out, or "".
        """
        return ""

    def resume(self) -> None:
        """The body runs, after a move or after a failed one: send it input."""

    def recovering(self, session: Session) -> AbstractContextManager[None]:
        """Enter: the job's files are set back to its recovery point, and `session` is about to be closed.

        Leave: the job runs at home, or is lost.  Neither may fail.
        """
        return contextlib.nullcontext()

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        """Enter: the body is captured for a return in place.  May correct `back.states`, and add to `back.reasons`.

        Leave: release the shim's own descriptors.  If `back.is_home`, the process runs at home and the body is about to
        be killed.  Must not fail then.
        """
        return contextlib.nullcontext(ReturnSide(self.home, back))

    # While away, and at the end.  These must not fail.

    def handle(self, message: Message, session: Session) -> None:
        """Act on a message of a type in `handles`, without blocking.  The dispatcher has recorded the effect."""

    def needs_polls(self) -> bool:
        """Whether `poll` looks for something that can change while the job is idle and its host sends nothing."""
        return False

    def poll(self) -> None:
        """Look for changes that no event announces.  Called at least four times a second, except during a move.

        Without `needs_polls`, it is called only once for each renewal of the lease while the job is idle.
        `home.is_away` is false if only orphans are left.
        """

    def ending(self, ended: BodyEnded | None) -> AbstractContextManager[None]:
        """Enter: the root's end is about to be journaled, after which a recovery would end the deputy.  Be quick.

        Leave: it is journaled, and the deputy is about to end in the same way.
        `ended` is None if the root's deputy was killed, and nothing outlives it.  Its parent's wait(2) returns next.
        """
        return contextlib.nullcontext()
