"""Keeps the deputies' inotify instances, and recalls a process whose events cannot be replayed."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial

from migrated.core.reasons.staying import Why
from migrated.linux.clock import now
from migrated.linux.procfs import fdinfo_lines
from migrated.mfs.server.inotify_backlog import InotifyBacklog, ReplayState
from migrated.probe.inotify_marks import INOTIFY_LINK, inotify_descriptors
from migrated.probe.status import descendants
from migrated.ptrace.fd_state import detail_of, is_same_open_file
from migrated.resources.inotify.overflow import queue_overflow
from migrated.resources.interface.errors import CannotMove, Stays
from migrated.resources.interface.file_server import FileServerArguments, FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.wire.messages import Prepare
from omprotocol.timeouts import scaled

_RECALL_PAUSE_S = 2.0
_RECALL_TIMEOUT_S = scaled(20.0)
"""After this time without a successful recall, the replay continues with the events that it can report."""


class HomeInotify(HomeSide):
    """Follows the state of each session's replay, and recalls the process when that asks for it."""

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self.backlog = InotifyBacklog()
        self._states: dict[Session | None, ReplayState] = {}
        self._recalled_s: list[float] = []

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        pids = [one.facts.pid for one in self.home.tree.all_processes]
        if other := _other_holder(pids, self.home.tree.dormant):  # the replay would take that process's events
            raise CannotMove(self.home.pid, [Why.SHARED_INOTIFY(other=other)])
        self.backlog = InotifyBacklog.take(pids, skipped=self.home.tree.dormant)
        yield
        self.backlog.close()
        self._recalled_s.clear()

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        self._states[session] = ReplayState()
        yield FileServerPart(partial(self._for_server, session))
        self._states.pop(session, None)

    def _for_server(self, session: Session) -> FileServerArguments:
        backlog = InotifyBacklog.take([self.home.pid, *descendants(self.home.pid)], skipped=self.home.tree.dormant)
        backlog.state = self._states[session]
        return {"old_events": backlog}

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        yield
        if (state := self._states.get(move.source)) is not None:
            state.is_stopped = True
            if state.needs_recall or state.has_only_copy:
                raise Stays(Why.UNREAD_INOTIFY())

    def resume(self) -> None:
        if (state := self._states.get(self.home.session)) is not None:
            state.is_stopped = False

    def needs_polls(self) -> bool:
        return bool(self.backlog.descriptors)

    def poll(self) -> None:
        if not self.home.is_away:
            return
        self.backlog.forget_notes()
        state = self._states.get(self.home.session)
        if state is None or not state.needs_recall:
            return
        if not self._recalled_s or now() >= self._recalled_s[-1] + _RECALL_PAUSE_S:
            self._recalled_s[1:] = [now()]
            if now() >= self._recalled_s[0] + _RECALL_TIMEOUT_S:
                state.lose()
            self.home.recall_needed.set()

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        state = self._states.get(back.source)
        if state is not None:
            state.is_stopped = True
        return contextlib.nullcontext(_Returning(self.home, back, self.backlog, state))


class _Returning(ReturnSide):
    """The process gets the deputies' instances back.  `state` is None for a recovery point."""

    def __init__(self, home: Home, back: Return, backlog: InotifyBacklog, state: ReplayState | None) -> None:
        super().__init__(home, back)
        self._backlog = backlog
        self._state = state

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        """A watch ends with its file, and only home's kernel knows of that for certain."""
        if self._state is None or not self._state.needs_recall:
            return
        for pid, file in ((process.state.pid, file) for process in tree for file in process.files):
            if file.link == INOTIFY_LINK and file.fd in inotify_descriptors(pid):
                lines = fdinfo_lines(pid, file.fd)
                file.details = sorted(detail_of(line) for line in lines if line.startswith("inotify "))

    def requeue(self) -> None:
        if self._state is not None and (self._state.has_lost or self._state.has_only_copy):
            for fd in self._backlog.descriptors:
                queue_overflow(fd)


def _other_holder(pids: Collection[int], dormant: Collection[int]) -> int:
    """A process outside `pids` that holds one of its inotify instances, or 0."""
    if not (own := [(pid, fd) for pid, fd in _instances(pids) if fd not in dormant]):
        return 0
    others = {int(name) for name in os.listdir("/proc") if name.isdigit()} - {*pids, os.getpid()}
    return next((other[0] for other in _instances(others) if any(is_same_open_file(other, one) for one in own)), 0)


def _instances(pids: Iterable[int]) -> list[tuple[int, int]]:
    return [(pid, number) for pid in pids for number in inotify_descriptors(pid)]
