"""Makes other processes wait in open(2) of the files that a tree has mapped on a host.

A thread answers the kernel, since the shim opens these files itself, and blocks while its deputies do.  If the shim
dies, the kernel lets every opener go on.  The tree's own deputies and helpers pass at once, and so do readers of a
read-only mapping.  A fatal signal ends an opener's wait.  A placed job's deputy is let through (wait_cycles.py).  So is
the placer of this tree with its file servers, which work for all its jobs.
"""

import asyncio
import contextlib
import logging
import os
import resource
import select
import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from migrated.deputy import fanotify
from migrated.deputy.fanotify import OpenEvent
from migrated.linux.cached_stat import stat_cached
from migrated.linux.clock import now
from migrated.probe.file_users import FileKey, descends_from
from migrated.resources.mappings.counter_readers import longest_wait_s
from migrated.resources.mappings.openers import WaitingOpener, identify, opens_for_reading
from migrated.resources.mappings.wait_cycles import WaitCycles, waits_for

_log = logging.getLogger(__name__)
_CYCLE_CHECK_S: Final = 0.1


@dataclass
class WatchedFile:
    """A file that the tree has mapped.  `fd`: an O_PATH descriptor, which keeps the inode number from being reused.

    `is_writable`: the tree can write to the mapping, so readers conflict too.  `is_away`: it may be in use on a host;
    until then openers are noted but do not wait.  `is_checked`: it has had no other user, and none has come since.
    `is_wanted`: a conflicting open has been seen.  `let_through`: the users of those that have not waited; None
    stands for the placer.
    """

    fd: int
    name: str
    is_writable: bool = False
    is_away: bool = False
    is_checked: bool = False
    is_wanted: bool = False
    waiting: dict[OpenEvent, WaitingOpener] = field(default_factory=dict)
    let_through: set[int | None] = field(default_factory=set)


class OpenWatch:
    """Watches files, and calls `on_wanted` in the event loop after each conflicting open.

    It calls `on_cycle` there again and again while an opener's tree makes this tree wait too.

    `own`: the processes that never wait, with their descendants.  `shared`: those of them that also open files for
    other trees, and so can conflict.  `is_flushed`: the body is stopped for a return, and home has all that it wrote.
    `freezing_until`: until then, no thread of the body leaves the kernel.  The constructor raises OSError.
    """

    def __init__(self, work_dir: Path, on_wanted: Callable[[], None], on_cycle: Callable[[], None]) -> None:
        self.files: dict[FileKey, WatchedFile] = {}
        self.wanted: dict[FileKey, WatchedFile] = {}
        """Those of `files` of which a conflicting open has been seen."""
        self.own: Collection[int] = ()
        self.shared: Collection[int] = ()
        self.is_flushed = False
        self.freezing_until = 0.0
        self._group = fanotify.FanotifyGroup()
        self._cycles = WaitCycles(work_dir)
        self._next_check_at = 0.0
        self._loop, self._on_wanted, self._on_cycle = asyncio.get_running_loop(), on_wanted, on_cycle
        self._lock = threading.Lock()
        self._stop = os.eventfd(0)
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # each waiting opener takes a descriptor
        threading.Thread(target=self._run, name="open watch", daemon=True).start()

    def add(self, file: FileKey, link: str, name: str, *, is_writable: bool) -> WatchedFile:
        """Watch the file, to which `link` in /proc leads.  Raises OSError."""
        if (watched := self.files.get(file)) is None:
            watched = WatchedFile(fanotify.open_to_mark(link, file), name)
        with self._lock:
            self.files[file] = watched
            watched.is_writable |= is_writable
        try:
            # OPEN reports an opener that was past the permission check, but had no descriptor yet.
            self._group.mark(watched.fd, fanotify.OPEN_PERM | (fanotify.OPEN if is_writable else 0))
        except OSError:
            self.remove(file)
            raise
        return watched

    def begin_waits(self, file: FileKey) -> None:
        """From now on, conflicting openers wait."""
        with self._lock:
            self.files[file].is_away = True

    def keeps_waiting(self, *, other_than: int) -> bool:
        """Whether a process of another user than this one waits."""
        with self._lock:
            users = {opener.uid for one in self.files.values() for opener in one.waiting.values()}
            users |= {uid for one in self.files.values() for uid in one.let_through if uid is not None}
            return bool(users - {other_than})

    def remove(self, file: FileKey) -> None:
        """Stop watching the file, and let its openers go on."""
        with self._lock:
            watched = self.files.pop(file)
            self.wanted.pop(file, None)
            self._group.unmark(watched.fd)
            os.close(watched.fd)
            for event in watched.waiting:
                self._finish(event)
            self._publish()

    def close(self) -> None:
        """Stop watching, and let all openers go on."""
        for file in list(self.files):
            self.remove(file)
        os.eventfd_write(self._stop, 1)

    def _run(self) -> None:
        poll = select.poll()
        poll.register(self._group.fd, select.POLLIN)
        poll.register(self._stop, select.POLLIN)
        is_anybody_waiting = False
        while self._stop not in dict(ready := poll.poll(_CYCLE_CHECK_S * 1e3 if is_anybody_waiting else None)):
            with self._lock:
                try:
                    if ready and (event := self._group.next_event()) is not None:
                        self._take(event)
                    is_anybody_waiting = self._break_cycles()
                except Exception:  # without this thread, every opener would wait for ever
                    _log.exception("home.open_watch_failed")
        self._group.close()
        os.close(self._stop)

    def _take(self, event: OpenEvent) -> None:
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._finish, event)
            status = stat_cached(f"/proc/self/fd/{event.fd}")
            watched = self.files.get(file := (status.st_dev, status.st_ino))
            if watched is None or (opener := identify(event.tid, {*self.own} - {*self.shared})) is None:
                return
            wait_s = longest_wait_s(event.fd, event.tid)
            if wait_s and (watched.is_writable or not opens_for_reading(event.tid)):
                self.wanted[file] = watched
                watched.is_wanted, watched.is_checked = True, False
                is_shared = descends_from(opener.pid, self.shared)
                if is_shared or (opener.tracer and self._cycles.is_returning(opener.pid, opener.tracer)):
                    watched.let_through.add(None if is_shared else opener.uid)
                    self._publish()
                elif watched.is_away and event.is_waiting:
                    watched.waiting[event] = opener._replace(waits_until_s=now() + wait_s)
                    cleanup.pop_all()
                self._loop.call_soon_threadsafe(self._on_wanted)

    def _break_cycles(self) -> bool:
        """Let an opener go on if its time is up, or in a cycle if that is safe.  Returns whether anybody waited.

        It is safe if home has the current contents, or if the open is for a guest that will use the file only at home.
        """
        waiting = [(one, event) for one in self.wanted.values() for event in one.waiting]
        self._publish()
        if waiting and now() >= self._next_check_at:
            self._next_check_at = now() + _CYCLE_CHECK_S
            lists = self._cycles.read_all()
            for watched, event in waiting:
                opener = watched.waiting[event]
                is_freezing = any(lists[pid].is_freezing for pid in opener.shims & lists.keys())
                is_safe = self.is_flushed or (opener.is_file_server and is_freezing)
                if is_cycle := waits_for(opener.shims, lists):
                    self._loop.call_soon_threadsafe(self._on_cycle)
                if now() >= opener.waits_until_s or (is_safe and is_cycle):
                    del watched.waiting[event]
                    self._finish(event)
        return bool(waiting)

    def _publish(self) -> None:
        shims = {pid for one in self.wanted.values() for opener in one.waiting.values() for pid in opener.shims}
        let_through = {(file, one.is_writable) for file, one in self.wanted.items() if one.let_through}
        self._cycles.publish(shims, let_through, is_freezing=now() < self.freezing_until)

    def _finish(self, event: OpenEvent) -> None:
        if event.is_waiting:
            with contextlib.suppress(FileNotFoundError):  # the opener has been killed
                self._group.allow(event)
        os.close(event.fd)
