"""Takes recovery points from the host: a return in place that stores the tree, and lets the body run on.

A large tree is first copied in rounds.  The host then goes on tracking its writes, so that later points carry only the
pages written since.

A message that passes after the capture, and that the captured state therefore lacks, spoils the new point.
"""

import contextlib
from pathlib import Path
from typing import Final

from migrated.core.page_runs import Run, within
from migrated.core.reasons.losing import WhyLost
from migrated.home.dispatch import HomeDispatcher
from migrated.home.migrate_back import capture
from migrated.home.precopy import inspect_body, receive_rounds
from migrated.home.receive_memory import receive_last_pass
from migrated.home.recovery.obstacles import NoPoint, as_return, check_contents, check_mappings, check_restore
from migrated.home.recovery.page_log import PageLog, StoredPages
from migrated.home.recovery.pinned_files import PinnedFiles
from migrated.home.recovery.saved_point import SavedPoint, SavedTree
from migrated.home.state import HomeState, HostSession
from omprotocol.peer import no_progress

_GROWTH_MAX: Final = 2
"""A log that has grown to so many times the size of its last point is replaced."""


class HostPoints:
    """The points of one stay on a host.  The methods raise MosixError, OSError; `end` must follow that."""

    def __init__(self, home: HomeState, session: HostSession, dispatcher: HomeDispatcher) -> None:
        self._home = home
        self._session = session
        self._dispatcher = dispatcher
        self._log: PageLog | None = None
        self._tracked: dict[int, list[Run]] = {}
        """By PID, the pages in the log that need not be sent again unless the host has seen them written."""
        self._must_resume = False

    async def prepare(self) -> None:
        """While the body runs: begin a log, unless the last one can be continued."""
        if not (self._home.worker.shares_semaphores or self._home.tree.dormant_memory):  # the body has neither
            check_mappings(self._home.deputies)
        if self._log is not None:
            return
        self.end()
        home, terms = self._home, self._home.points.terms
        old_bytes = (
            point.tree.pages.file_bytes if isinstance(point := home.points.point, SavedPoint) and point.tree else 0
        )
        self._log = PageLog(Path(home.spec.state_dir), terms.max_bytes - old_bytes)
        layout = await inspect_body(home, self._dispatcher)
        if not (layout.why_not or layout.would_multiply):
            self._must_resume = True
            home.request.cancellation.reset()
            await receive_rounds(home, self._dispatcher, layout.areas, self._log, no_progress)
            self._tracked = self._log.take_written()

    async def take(self) -> None:
        """Stop the body, store it as the new point, and let it run on.  The supervisor must not be running."""
        home, undo = self._home, self._session.undo
        assert undo is not None
        self._must_resume = True
        home.relays.pause_input()
        with home.points.taking() as pending, contextlib.ExitStack() as unused:
            back = await capture(home, self._session, self._dispatcher)
            await home.at("home-point-captured")
            check_contents(home, self._session, back.states)
            files = unused.enter_context(contextlib.closing(PinnedFiles(home.pid, back.states)))
            pids = {*(state.pid for state in back.states), *back.captured.zombies}
            files.follow(back.states)
            check_restore(home, as_return(self._session, back.captured, back.states))
            pages = unused.enter_context(contextlib.closing(await self._receive_pages()))
            await home.at("home-point-stored")
            try:
                undo.begin(self._session.job, self._session.diagnostics)
                await undo.mark(self._session.job, files.keys)
                if pending.why_spoiled:
                    raise NoPoint(pending.why_spoiled)
            except BaseException:
                home.points.void(WhyLost.NO_POINT_YET())  # the old one has lost its undo log
                raise
            unused.pop_all()
            home.points.renew(SavedPoint(home, self._session, SavedTree(back.captured, pids, files, pages)))
        self._resume(pages)

    def end(self) -> None:
        """Let the body run, untracked.  The next point begins a new log.  Idempotent."""
        if self._log is not None:
            self._log.close()
        self._log, self._tracked = None, {}
        if self._must_resume:
            self._must_resume = False
            self._dispatcher.post_resume()

    async def _receive_pages(self) -> StoredPages:
        assert self._log is not None
        kept = await receive_last_pass(self._session, self._dispatcher, self._log, self._home.pid, self._tracked)
        return self._log.cut({pid: within(runs, self._tracked.get(pid, [])) for pid, runs in kept.items()})

    def _resume(self, pages: StoredPages) -> None:
        terms = self._home.points.terms
        has_room = pages.file_bytes <= min(_GROWTH_MAX * pages.size_bytes, terms.max_bytes - pages.size_bytes)
        if terms.is_incremental and self._tracked and has_room:
            self._tracked = dict(pages.valid)
            self._dispatcher.post_resume(keeps_tracking=True)
        else:
            self.end()
