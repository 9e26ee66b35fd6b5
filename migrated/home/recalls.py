"""Home's half of a recall: decides whether the process must come home, and has the daemon bring it.

A resource kind may allow the call on the host, as for a file that no other process uses.  Otherwise the process is
brought home.  See docs/dev/returning-home.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
from pathlib import Path
from typing import Final

from migrated.core.commit_states import State
from migrated.core.recall import RULES, Cause
from migrated.home.state import HomeState
from migrated.linux.clock import now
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
_ENDED: Final = "the process that was moved has ended"


async def ask_daemon(home: HomeState, why: str, caller: int) -> None:
    """Have the daemon bring the process home, so that it knows of the move and its reason.  Raises MosixError."""
    order = {"pid": home.pid, "to": "home", "recall": {"why": why, "pid": caller}}
    paths = Paths(run_dir=Path(home.spec.run_dir))
    await asyncio.to_thread(control.request, "migrate", order, None, REQUEST_TIMEOUT_S, paths)


class HomeRecalls:
    """Handles the recall requests of one process tree.  The lock `moving` is held during each of its moves."""

    def __init__(self, home: HomeState, moving: asyncio.Lock) -> None:
        self._home = home
        self._moving = moving
        self._failed_at = -_PAUSE_S
        self.is_under_way = False

    async def run(self) -> None:
        """Answer the guest's requests one by one.  Cancel to stop."""
        while True:
            link, wanted, asked_at = await self._home.recalls.get()
            try:
                needs_recall = await self._is_current(link) and await self._needs_recall(wanted)
                error = await self._recall(link, wanted, asked_at) if needs_recall else 0
            except Exception:  # an exception here would end the shim, and with it the process
                _log.exception("home.recall_broken", extra={"pid": wanted.pid})
                error = self._give_up(wanted)
            if wanted.cause is not Cause.MAPPED and await self._is_current(link):
                link.post(RecallDeclined(wanted, error))

    async def _is_current(self, link: Link) -> bool:
        """Wait for any move in progress, and return whether the body is still at the other end of `link`."""
        if self._moving.locked():
            async with self._moving:
                pass
        session = self._home.session
        return self._home.state is not State.HOME and session is not None and session.link is link

    async def _needs_recall(self, wanted: RecallWanted) -> bool:
        return not any([await kind.allows(wanted) for kind in self._home.kinds])

    async def _recall(self, link: Link, wanted: RecallWanted, asked_at: float) -> int:
        """Bring the process home.  Returns the errno for the system call that caused the recall, or 0 to let it run."""
        rule = RULES[wanted.cause]
        why = rule.text.format(name=wanted.name[:_NAME_CHARACTERS])
        retry_s = OPTIONAL_RETRY_TIMEOUT_S if rule.is_optional else RETRY_TIMEOUT_S
        deadline = asked_at + (retry_s if rule.is_retried else 0.0)
        obstacle = "an attempt has just failed"
        while self._home.state is not State.DEAD or wanted.cause is Cause.MAPPED:
            if self._home.state is State.DEAD:  # only orphans are left.  They never move, but may close the file
                obstacle = _ENDED
            elif now() >= self._failed_at + _PAUSE_S:
                failure = await self._attempt(why, wanted)
                if not await self._is_current(link):
                    return 0
                self._failed_at = now()
                obstacle = failure.message if failure is not None else "it cannot come any nearer"
                if failure is not None and failure.code in _OUTAGES and rule.is_retried:
                    deadline = now() + retry_s
            if now() >= deadline:
                break
            await asyncio.sleep(_PAUSE_S)
            if not await self._is_current(link) or not await self._needs_recall(wanted):
                return 0
        else:
            obstacle = _ENDED
        outcome = f"the call fails: {os.strerror(rule.error)}" if rule.error else "it goes on where it is"
        _log.warning("home.recall_failed", extra={"pid": wanted.pid, "cause": why, "why": obstacle, "outcome": outcome})
        return self._give_up(wanted)

    def _give_up(self, wanted: RecallWanted) -> int:
        for kind in self._home.kinds:
            kind.recall_failed(wanted)
        return RULES[wanted.cause].error

    async def _attempt(self, why: str, wanted: RecallWanted) -> MosixError | None:
        self.is_under_way = True
        try:
            await ask_daemon(self._home, why, wanted.pid)
        except MosixError as error:
            if error.code == "no-daemon" and wanted.cause is Cause.MAPPED:
                return await _without_daemon(self._home)
            return error
        finally:
            self.is_under_way = False
        return None


async def _without_daemon(home: HomeState) -> MosixError | None:
    """Ask this shim for a restore in place.  Another process waits for that, and the daemon may never come back."""
    reader, writer = await asyncio.open_unix_connection(home.work_dir / "control")
    with contextlib.closing(writer):
        writer.write(b'{"op": "rejoin"}\n')
        async for line in reader:
            if "ok" in (answer := json.loads(line)):
                return None if answer["ok"] else MosixError.from_wire(answer["error"])
    return None
