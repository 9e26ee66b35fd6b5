"""What a resource kind may use of the home shim."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from migrated.core.lock_use import LockUse
from migrated.core.page_runs import Run
from migrated.core.recall import Cause
from migrated.core.recovery.task_log import QueueTransfer
from migrated.deputy.channel import ForwardedSignal
from migrated.deputy.create import Deputy
from migrated.linux.credentials import Credentials
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.server.caching.pausing_search import PausingSearch
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.tree import Survey
from migrated.relay.home_table import HomeRelays
from migrated.wire.message_link import MessageLink
from migrated.wire.recall_messages import RecallWanted
from omprotocol.reason import Reason


class ReleaseFiles(Protocol):
    """Closes the files that a file server holds open for writing, or locked, for a body that will not run again."""

    def __call__(self, *, wait: bool = True) -> None:
        """With `wait`, they are closed on return.  Blocks briefly."""


@dataclass(eq=False)
class Session:
    """Home's connection with one guest shim.

    `shared_locks`: for a placed job, the locks that the file server holds for all jobs.
    `mapped`: for a moved job, where its file server reads the result of the search for mappings.
    """

    node: int
    link: MessageLink
    file_server_pid: int | None = field(default=None, init=False)
    shared_locks: SharedLockPage | None = field(default=None, init=False)
    mapped: PausingSearch | None = field(default=None, init=False)
    release_files: ReleaseFiles = field(default_factory=lambda: lambda wait=True: None, init=False)

    @property
    def server(self) -> int:
        """The PID of the file server of an open session."""
        assert self.file_server_pid is not None
        return self.file_server_pid


class JobControl(Protocol):
    """Decides whether the tree is a foreground job.  A process has one controlling terminal, so one kind has this."""

    @property
    def device(self) -> str:
        """The path of the device that is relayed for the job; empty if there is none."""

    def stop_reasons(self, stopped: Iterable[int]) -> list[Reason]:
        """Reasons not to dump these stopped, unfrozen originals."""

    def is_in_foreground(self) -> bool:
        """Whether the root's process group is in the foreground now."""

    def keep_foreground(self) -> bool:
        """If the root leads its session and the foreground group is gone or stopped, make the root's group foreground.

        Returns whether that was the case.
        """

    def intercept(self, signal: ForwardedSignal) -> bool:
        """A signal has reached the root's deputy.  True if it is dealt with, and not to be forwarded."""

    def before_continue(self) -> None:
        """A signal that may continue a stopped body is about to be forwarded."""


class RecallJudge(Protocol):
    """Decides the requests for a recall that have one cause."""

    async def allows(self, wanted: RecallWanted) -> bool:
        """Whether the kind makes sure that the process can stay on its host in spite of this request."""

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The process could not be brought home, and stays on its host."""


class PoolWorker(Protocol):
    """What a tree shares with the parent and the other workers of its pool."""

    lock_use: LockUse | None
    """Set by the kind that serves locks which the tree shares with processes at home."""

    @property
    def shares_semaphores(self) -> bool:
        """Whether the tree shares semaphores with processes at home."""

    @property
    def inherited_pages(self) -> list[Run]:
        """The pages that the root shared with its parent when it left home, if they are many."""

    def before_result(self) -> None:
        """Give up the recovery point unless the task whose result is about to be delivered could be repeated."""

    def log_transfer(self, transfer: QueueTransfer) -> None:
        """Keep what a recovery needs to repeat a transfer that has just been made, or give up the point."""


class Home(Protocol):
    """What a kind may use of the home shim.  A kind's constructor sets `job_control` or adds to `recall_judges`."""

    job_control: JobControl
    recall_judges: dict[Cause, RecallJudge]
    blocks_other_user: bool
    """Set in `RecallJudge.recall_failed` while a process of another user waits for the tree, which is then ended."""

    @property
    def pid(self) -> int:
        """The root of the tree."""

    @property
    def pids(self) -> list[int]:
        """The root and the descendants that have deputies, zombies included."""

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
    def all_deputies(self) -> dict[int, Deputy]:
        """`deputies`, and those of the children that were forked on a host, which have no descriptors."""

    @property
    def worker(self) -> PoolWorker:
        """What the tree has in common with its pool, if it has one."""

    @property
    def session(self) -> Session | None:
        """Where the body runs; None until the first move is complete."""

    @property
    def idle(self) -> IdleWatch:
        """Suspends polls while the job is idle."""

    @property
    def is_away(self) -> bool:
        """Whether the body runs, and no move is in progress."""

    @property
    def is_recalled(self) -> bool:
        """Whether the move in progress is a recall."""

    @property
    def is_filling_deputies(self) -> bool:
        """Whether the deputies hold pages of a return that is in progress."""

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
        """The ids that new threads get on a host, and children without a deputy."""

    @property
    def carries_cpu_time(self) -> bool:
        """The setting `carry_cpu_time`."""

    @property
    def recall_needed(self) -> asyncio.Event:
        """Set it to have the process brought home, for input that cannot reach its host."""

    @property
    def recalls(self) -> asyncio.Queue[tuple[MessageLink, RecallWanted, float]]:
        """Requests for a recall that is retried, each with the link of the session that it concerns, and the time."""

    def has_running_group(self, group: int) -> bool:
        """Whether the root, or a descendant that is not stopped, is in this process group at home."""

    def own_pids(self) -> set[int]:
        """The processes that, with their descendants, act for the tree at home: its deputies and its shim."""

    def mark_effect(self) -> None:
        """Record that the body has had an effect at home.  Call it before a change not requested over the link."""

    def void_point(self, why: Reason) -> None:
        """Give up the tree's recovery point."""

    def defer(self, job: Callable[[], Awaitable[None]]) -> None:
        """Run `job` in sequence with the body's stops and its exit.  If a move interrupts it, it is run again."""

    def linger(self, job: Callable[[], Awaitable[None]]) -> None:
        """Run `job` for a process that has returned or ended, once all else is closed.  The shim exits after it."""

    def renew_proxy_child(self) -> None:
        """The root's deputy has called execve(2).  Its proxy child, if any, still shows the former program."""

    def close_in_deputies(self, numbers: Mapping[int, list[int]]) -> None:
        """Close these descriptors, given by PID, in the deputies."""
