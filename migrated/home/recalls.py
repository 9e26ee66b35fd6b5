"""Home's half of a recall: decides whether the process must come home, and has the daemon bring it.

A shared mapping is allowed away while no other process uses the file; a writable one is watched from then on.  Every
other cause brings the process home.  See docs/dev/returning-home.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from pathlib import Path
from typing import Final

import msgspec

from migrated.core.commit_states import State
from migrated.core.recall import RULES, Cause
from migrated.home.open_watch import OpenWatch
from migrated.home.remote_session import file_server_of
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.probe.file_users import FileKey, has_other_user, opened_by
from migrated.probe.status import ProcessVanished, descendants
from migrated.wire.link import Link
from migrated.wire.recall_messages import RecallDeclined, RecallWanted
from omprotocol import control
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
REQUEST_TIMEOUT_S = scaled(60.0)
RETRY_TIMEOUT_S = scaled(20.0)
"""How long a recall is retried before the system call that caused it fails."""
OPTIONAL_RETRY_TIMEOUT_S = scaled(2.0)
_PAUSE_S: Final = 1.0
"""The pause between two attempts, each of which stops the process."""
_OUTAGES: Final = frozenset({"no-daemon", "bad-answer", "timeout", "waiting"})
"""Errors that are not caused by the process.  They restart the retry period."""
_NAME_CHARACTERS: Final = 200


async def ask_daemon(shim: HomeState, why: str, caller: int) -> None:
    """Have the daemon bring the process home, so that it knows of the move and its reason.  Raises MosixError."""
    order = {"pid": shim.pid, "to": "home", "recall": {"why": why, "pid": caller}}
    paths = Paths(run_dir=Path(shim.spec.run_dir))
    await asyncio.to_thread(control.request, "migrate", order, None, REQUEST_TIMEOUT_S, paths)


class HomeRecalls:
    """Handles the recall requests of one process tree.  The lock `moving` is held during each of its moves."""

    def __init__(self, shim: HomeState, moving: asyncio.Lock) -> None:
        self._shim = shim
        self._moving = moving
        self._watch = OpenWatch(self._opened)
        self._watched: dict[FileKey, RecallWanted] = {}
        """Writable mappings of files that no other process has opened since they were checked."""
        self._failed_at = -_PAUSE_S
        self.is_under_way = False

    async def run(self) -> None:
        """Answer the guest's requests one by one.  Cancel to stop."""
        try:
            while True:
                link, wanted, asked_at = await self._shim.recalls.get()
                try:
                    needs_recall = await self._is_current(link) and await self._needs_recall(wanted)
                    error = await self._recall(link, wanted, asked_at) if needs_recall else 0
                except Exception:  # an exception here would end the shim, and with it the process
                    _log.exception("home.recall_broken", extra={"pid": wanted.pid})
                    error = RULES[wanted.cause].error
                if wanted.cause is not Cause.MAPPED and await self._is_current(link):
                    link.post(RecallDeclined(wanted, error))
        finally:
            self._watch.close()

    async def _is_current(self, link: Link) -> bool:
        """Wait for any move in progress, and return whether the body is still at the other end of `link`."""
        if self._moving.locked():
            async with self._moving:
                pass
        session = self._shim.session
        return self._shim.state is not State.HOME and session is not None and session.link is link

    async def _needs_recall(self, wanted: RecallWanted) -> bool:
        if wanted.cause not in (Cause.MAPPING, Cause.MAPPED):
            return True
        # The file server has open whatever the guest has, so no name from the host is resolved here.
        server = file_server_of(self._shim)
        files = {} if server is None else await asyncio.to_thread(opened_by, server, wanted.inode)
        if not files:
            return wanted.cause is Cause.MAPPING
        if not wanted.tid:  # from `_opened`
            return True
        return any([await self._is_shared(file, path, wanted) for file, path in files.items()])

    async def _is_shared(self, file: FileKey, path: str, wanted: RecallWanted) -> bool:
        if wanted.is_writable:
            self._watch.read()
            if wanted.cause is Cause.MAPPING and file in self._watched and self._watch.has(path):
                return False
            try:
                self._watch.add(path)  # before the search, or an open between the two would be missed
            except OSError as error:
                _log.warning("home.mapping_not_watched", extra={"pid": self._shim.pid, "why": str(error)})
                return wanted.cause is Cause.MAPPING
            self._watched[file] = wanted
        is_shared = await asyncio.to_thread(has_other_user, file, self._own(), only_writers=not wanted.is_writable)
        if is_shared:
            self._watched.pop(file, None)
        return is_shared

    def _own(self) -> set[int]:
        """The PIDs that do not count as other users of a file: this shim, the deputies, and their descendants."""
        own = {os.getpid(), *self._shim.deputies}
        for pid in list(own):
            with contextlib.suppress(ProcessVanished):
                own.update(descendants(pid))
        return own

    def _opened(self, file: FileKey, pid: int) -> None:
        session = self._shim.session
        if file not in self._watched or session is None or pid == file_server_of(self._shim) or pid in self._own():
            return
        wanted = msgspec.structs.replace(self._watched.pop(file), cause=Cause.MAPPED, tid=0)
        self._shim.recalls.put_nowait((session.link, wanted, now()))

    async def _recall(self, link: Link, wanted: RecallWanted, asked_at: float) -> int:
        """Bring the process home.  Returns the errno for the system call that caused the recall, or 0 to let it run."""
        rule = RULES[wanted.cause]
        why = rule.text.format(name=wanted.name[:_NAME_CHARACTERS])
        retry_s = OPTIONAL_RETRY_TIMEOUT_S if rule.is_optional else RETRY_TIMEOUT_S
        deadline = asked_at + (retry_s if rule.is_retried else 0.0)
        obstacle = "an attempt has just failed"
        while self._shim.state is not State.DEAD:  # if DEAD, only orphans are left, and they never move
            if now() >= self._failed_at + _PAUSE_S:
                failure = await self._attempt(why, wanted.pid)
                if not await self._is_current(link):
                    return 0
                self._failed_at = now()
                obstacle = failure.message if failure is not None else "it cannot come any nearer"
                if failure is not None and failure.code in _OUTAGES and rule.is_retried:
                    deadline = now() + retry_s
            if now() >= deadline:
                break
            await asyncio.sleep(_PAUSE_S)
        else:
            obstacle = "the process that was moved has ended"
        outcome = f"the call fails: {os.strerror(rule.error)}" if rule.error else "it goes on where it is"
        _log.warning("home.recall_failed", extra={"pid": wanted.pid, "cause": why, "why": obstacle, "outcome": outcome})
        return rule.error

    async def _attempt(self, why: str, caller: int) -> MosixError | None:
        self.is_under_way = True
        try:
            await ask_daemon(self._shim, why, caller)
        except MosixError as error:
            return error
        finally:
            self.is_under_way = False
        return None
