"""The service that notices a debugger at a deputy, tells its user, and brings the job home for the next attempt.

A process has only one tracer, and a return needs ptrace.  So the job cannot come home while the debugger is attached.
A debugger that traces shows in the deputy's status.  One that is attached only for a moment, or a profiler that
only reads memory, shows by opening its `maps`.
"""

import asyncio
import contextlib
import logging
import os
import time
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.deputy.fanotify import OPEN, FanotifyGroup
from migrated.deputy.terminal_notice import tell_terminal
from migrated.linux.process_title import is_debugger
from migrated.linux.procfs import status_field
from migrated.probe.status import read_facts
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError
from omprotocol.known_programs import profile_of
from omprotocol.peer import no_progress
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)
_LOOK_S: Final = 1.0
_WATCHED_MAX: Final = 128
"""Each watched deputy takes two descriptors."""
_GONE: Final = ProcessGone, OSError


class Debuggers:
    """See `omdiscd.cluster.service.Service`."""

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._maps: dict[str, int] = {}
        """By path, the open `maps` of each watched deputy and its main thread, which keep the marked inodes alive."""
        self._debugged: set[int] = set()
        """The deputies whose debugger has been told, until their job is at home."""

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """It has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Other nodes do not matter here."""

    async def run(self) -> None:
        """Serve until cancelled."""
        async with contextlib.AsyncExitStack() as held:
            self._tasks = await held.enter_async_context(asyncio.TaskGroup())
            group = self._open_group(held)
            before: set[int] = set()
            while True:
                await next_beat(_LOOK_S)
                away = {pid for job in self._migration.away() for pid in job.tree}
                lasting, before = away & before, away  # most placed jobs end before a second look
                if group is not None:
                    self._watch(group, set(sorted(lasting)[:_WATCHED_MAX]))
                for pid in lasting:
                    if tracer := _debugger_of(pid):
                        self._noticed(pid, tracer)

    def _open_group(self, held: contextlib.AsyncExitStack) -> FanotifyGroup | None:
        try:
            group = FanotifyGroup()
        except OSError as error:
            log.info("debuggers.profilers_unnoticed", extra={"why": str(error)})
            return None
        held.callback(group.close)
        held.callback(self._watch, group, set())
        (loop := asyncio.get_running_loop()).add_reader(group.fd, self._opened, group)
        held.callback(loop.remove_reader, group.fd)
        return group

    def _watch(self, group: FanotifyGroup, pids: set[int]) -> None:
        paths = {path for pid in pids for path in (f"/proc/{pid}/maps", f"/proc/{pid}/task/{pid}/maps")}
        for path in self._maps.keys() - paths:
            group.unmark(fd := self._maps.pop(path))
            os.close(fd)
        for path in paths - self._maps.keys():
            with contextlib.suppress(*_GONE):
                self._maps[path] = os.open(path, os.O_PATH | os.O_CLOEXEC)
                group.mark(self._maps[path], OPEN)

    def _opened(self, group: FanotifyGroup) -> None:
        with contextlib.suppress(*_GONE):
            if (event := group.next_event()) is None:
                return
            try:
                pid = int(os.readlink(f"/proc/self/fd/{event.fd}").split("/")[2])
            finally:
                os.close(event.fd)
            if profile_of(status_field(event.tid, "Name")).is_debugger:
                self._noticed(pid, event.tid)

    def _noticed(self, pid: int, debugger: int) -> None:
        job = next((job for job in self._migration.away() if pid in job.tree), None)
        if job is not None and pid not in self._debugged:
            self._debugged.add(pid)
            log.info("process.debugged", extra={"pid": pid, "debugger": debugger})
            tell_terminal(
                debugger,
                f"process {pid} runs on node {job.node}, where a debugger cannot see it."
                " It comes home as soon as no debugger is attached. Attach again then.",
            )
            self._tasks.create_task(self._bring_home(pid, job.pid), name=f"debugged {pid}")

    async def _bring_home(self, pid: int, root: int) -> None:
        try:
            while _debugger_of(pid):
                await next_beat()
            await self._migration.move(root, "home", no_progress)
            why = "a debugger was attached to it"
            self._migration.recalls.note(root, read_facts(root).start_ticks, why, time.monotonic())
        except MosixError as error:
            log.warning("process.debugged_stays", extra={"pid": pid, "why": error.message})
        finally:
            self._debugged.discard(pid)


def _debugger_of(pid: int) -> int:
    """The thread that traces the process, unless that is one of openMosix; otherwise 0."""
    with contextlib.suppress(*_GONE):
        tracer = int(status_field(pid, "TracerPid"))
        return tracer if tracer and is_debugger(tracer) else 0
    return 0
