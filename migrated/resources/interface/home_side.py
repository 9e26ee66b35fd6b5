"""A resource kind's part in the home shim."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import ClassVar, TypedDict

from migrated.criu.dump import DumpRequest
from migrated.deputy.channel import ForwardedSignal
from migrated.mfs.server.inotify_backlog import InotifyBacklog
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.shared_descriptions import SharedDescription
from migrated.ptrace.freezer import Freezer
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Dumped, Message, Prepare
from migrated.wire.recall_messages import RecallWanted

Images = dict[str, bytes]
"""CRIU's images of a tree, without its pages, by file name."""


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
    socket_files: socket.socket
    kernel_files: Sequence[int]
    locks: Locks
    old_events: InotifyBacklog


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
