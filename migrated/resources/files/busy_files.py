"""Recalls a tree before a process at home executes a file that its deputies keep open for writing.

The body may have closed the file, and then the exec must not fail with ETXTBSY.  It waits in a fanotify permission
event until the tree is at home or has ended, and so gets the answer that is right then.  A user has few fanotify
groups, so all jobs of a placer share one.
"""

import asyncio
import contextlib
import functools
import logging
import os
from collections.abc import Callable
from typing import Final

from migrated.core.recall import Cause
from migrated.deputy.fanotify import OPEN_EXEC_PERM, FanotifyGroup, OpenEvent, open_to_mark
from migrated.linux.cached_stat import stat_cached
from migrated.linux.clock import now
from migrated.linux.limits.shortage import is_shortage
from migrated.mfs.protocol.inode import Key
from migrated.probe.fds import Descriptor
from migrated.probe.file_users import descends_from
from migrated.resources.interface.home import Home
from migrated.wire.recall_messages import RecallWanted
from omprotocol import linux_calls
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_WAIT_S: Final = scaled(20.0)


class BusyFiles:
    """Those of one tree.  `before_recall` is called for each request.  Also the RecallJudge for Cause.EXECUTED."""

    def __init__(self, home: Home, before_recall: Callable[[], None] = lambda: None) -> None:
        self._home, self._before_recall = home, before_recall
        self._names: dict[Key, str] = {}
        self._wanted = ""
        """The file that a process has tried to execute."""
        self._closed = asyncio.Event()
        self._exiting = -1
        home.recall_judges[Cause.EXECUTED] = self

    def add_descriptor(self, pid: int, entry: Descriptor) -> None:
        """Watch the file if it is open for writing.  Raises OSError, like `add`."""
        if entry.kind == "file" and entry.access != os.O_RDONLY:
            self.add((entry.device, entry.inode), f"/proc/{pid}/fd/{entry.fd}", entry.target)

    def add(self, key: Key, link: str, name: str) -> None:
        """Watch the file to which `link` in /proc leads.  Raises OSError if no fanotify group or mark is left."""
        try:
            _exec_watch(asyncio.get_running_loop()).add(key, link, self)
        except OSError as error:
            if is_shortage(error):
                raise
            _log.info("home.exec_not_watched", extra={"pid": self._home.pid, "why": str(error)})
        else:
            self._names[key] = os.fsencode(name).decode(errors="replace")

    async def make_way(self, key: Key, tid: int) -> None:
        """The thread `tid` executes the file: return when the deputies no longer matter."""
        if key in self._names and (self._exiting >= 0 or not descends_from(tid, self._home.own_pids())):
            self._wanted, closed = self._names[key], self._closed
            self.ask_for_recall()
            await closed.wait()

    def ask_for_recall(self) -> None:
        """Call this after a move too, which drops the requests for the former session."""
        if self._wanted and (session := self._home.session) is not None:
            request = RecallWanted(Cause.EXECUTED, self._home.pid, name=self._wanted)
            self._home.recalls.put_nowait((session.link, request, now()))
            self._before_recall()

    async def allows(self, wanted: RecallWanted) -> bool:
        return not self._wanted

    def recall_failed(self, wanted: RecallWanted) -> None:
        self.close()

    def outlast(self, pid: int) -> None:
        """This process is about to exit: have `close` take effect only when it has, and so has closed its files."""
        if self._names and self._exiting < 0:
            with contextlib.suppress(ProcessLookupError):
                self._exiting = linux_calls.pidfd_open(pid)
                asyncio.get_running_loop().add_reader(self._exiting, self._exited)

    def _exited(self) -> None:
        asyncio.get_running_loop().remove_reader(self._exiting)
        os.close(self._exiting)
        self._exiting = -1
        self.close()

    def close_descriptors(self) -> None:
        """Go on watching without keeping a file system busy.  The marks then stay until this process ends."""
        for key in self._names:
            _exec_watch(asyncio.get_running_loop()).close_descriptor(key)

    def close(self) -> None:
        """Stop watching, and let the execs go on."""
        if self._names and self._exiting < 0:
            while self._names:
                _exec_watch(asyncio.get_running_loop()).remove(self._names.popitem()[0], self)
            self._closed.set()
            self._wanted, self._closed = "", asyncio.Event()


class _ExecWatch:
    """The fanotify group of this process.  The constructor and `add` raise OSError."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._group = FanotifyGroup()
        self._marked: dict[Key, tuple[int, set[BusyFiles]]] = {}
        """An O_PATH descriptor of each file or -1, and the trees that have it."""
        self._delays: set[asyncio.Task[None]] = set()
        loop.add_reader(self._group.fd, self._read)

    def add(self, key: Key, link: str, tree: BusyFiles) -> None:
        if key not in self._marked:
            with contextlib.ExitStack() as undo:
                undo.callback(os.close, fd := open_to_mark(link, key))
                self._group.mark(fd, OPEN_EXEC_PERM)
                undo.pop_all()
            self._marked[key] = fd, set()
        self._marked[key][1].add(tree)

    def remove(self, key: Key, tree: BusyFiles) -> None:
        fd, trees = self._marked[key]
        trees.remove(tree)
        if not trees:
            self._group.unmark(fd)
            self.close_descriptor(key)
            del self._marked[key]

    def close_descriptor(self, key: Key) -> None:
        fd, trees = self._marked[key]
        self._marked[key] = -1, trees
        if fd >= 0:
            os.close(fd)

    def _read(self) -> None:
        if (event := self._group.next_event()) is not None:
            self._delays.add(task := asyncio.create_task(self._delay(event), name="exec of a written file"))
            task.add_done_callback(self._delays.discard)

    async def _delay(self, event: OpenEvent) -> None:
        try:
            status = stat_cached(f"/proc/self/fd/{event.fd}")
            _, trees = self._marked.get(key := (status.st_dev, status.st_ino), (-1, set()))
            async with asyncio.timeout(_WAIT_S):
                await asyncio.gather(*(tree.make_way(key, event.tid) for tree in trees))
        except TimeoutError:
            _log.warning("home.exec_waited_in_vain", extra={"pid": event.tid})
        finally:
            with contextlib.suppress(FileNotFoundError):  # it has been killed
                self._group.allow(event)
            os.close(event.fd)


_exec_watch = functools.cache(_ExecWatch)
