"""A resource kind's part in the placer, for one placed job."""

import asyncio
import contextlib
import errno
import os
import stat
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from io import FileIO
from pathlib import Path

from migrated.core.file_locks import LockReply, LockRequest
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.linux.cached_stat import stat_cached
from migrated.linux.credentials import acting_as
from migrated.mfs.server.standing.inherited_files import InheritedFiles
from migrated.probe.fds import Descriptor
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import HomeSide
from migrated.wire.messages import Message, Prepare
from migrated.wire.placement_messages import StartJob
from omprotocol.reason import Reason

DeputyLockers = dict[int, tuple[int, Callable[[LockRequest], LockReply]]]
"""By the PID of a body in its standing jail: its PID at home, and what has its deputy carry out a lock request."""


@dataclass
class JobStart:
    """What the kinds share about one job.  They complete `order` before it is sent.

    `files` and `lockers` belong to the host's file server.
    `need_deputy` has the held process turned into the usual deputy soon.  After `await_deputy`, the host's further
    messages also wait for that.
    A kind sets `needs_other_ends` in `classify` to have `HomeRelays.other_ends` filled, which takes milliseconds.
    `is_worker`: it is the worker of a pool, which may open semaphores and map files for reading.
    `cpu_s`: what the body and its children have used, once it has ended.
    """

    order: StartJob
    files: InheritedFiles
    need_deputy: Callable[[], None]
    await_deputy: Callable[[], None]
    is_worker: bool = False
    needs_other_ends: bool = False
    cpu_s: float = 0.0
    lockers: DeputyLockers = field(default_factory=dict)


class PlacerSide(HomeSide):
    """The hooks are `classify`, then those of a move out without `before_freeze`, `serving`, `inject`, `restoring`.

    Until the start they may raise StaysHome.  They run for every job of a build, so they should cost microseconds.
    """

    def __init__(self, home: Home, placement: JobStart) -> None:
        super().__init__(home)
        self.placement = placement

    @classmethod
    def describe_jail(cls, prepare: Prepare, run_dir: Path) -> None:
        """Add the sections that are the same for all jobs of a standing jail."""

    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        """Like `Check.classify`, for the held process.  Refuse the descriptors of this kind that cannot be served."""
        return descriptors

    @contextlib.asynccontextmanager
    async def found_file(self, path: str, inode: int) -> AsyncIterator[str]:
        """A link in /proc to a regular file that the job has open, found with its user's rights.  Raises OSError.

        The file server's descriptor would not do: it may be that of another job, and be closed at any moment.
        """

        def find() -> FileIO:
            with acting_as(self.home.user):
                return FileIO(path, opener=lambda name, _: os.open(name, os.O_PATH | os.O_NOFOLLOW))

        with await asyncio.to_thread(find) as file:
            status = stat_cached(link := f"/proc/self/fd/{file.fileno()}")
            if not stat.S_ISREG(status.st_mode) or status.st_ino != inode:
                raise FileNotFoundError(errno.ENOENT, "another file has taken its name", path)
            yield link

    # While the job's exec is a valid recovery point.

    def can_take_back(self, message: Message) -> bool:
        """A message from the host is about to be handled.  True if `prepare_restart` can undo that."""
        return False

    def can_supply_again(self, message: Message) -> bool:
        """A message that would void the point is sent to the host.  True if `prepare_restart` can make up for it."""
        return False

    def why_no_restart(self) -> Reason | None:
        """The host is lost.  Why `prepare_restart` could not do its work after all, if so."""
        return None

    def prepare_restart(self) -> dict[int, list[int]]:
        """Make the deputy's descriptors as they were at the exec, which it is about to repeat.  Raises OSError.

        Returns new descriptors, which the caller closes, each with the numbers that it is to replace.
        """
        return {}


def refusal_of(entry: Descriptor, what: str) -> StaysHome:
    """The error for a descriptor that is `what`."""
    return StaysHome(NotPlaced.START_DESCRIPTOR(fd=entry.fd, what=what))
