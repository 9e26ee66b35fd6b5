"""The host's side of a FIFO jobserver: a pipe of the job's own stands for the FIFO.

It gets one token from home whenever a process waits for one.  Tokens that lie in it go back.  That is invisible to a
client, since any other client may take a token at any time (GNU make manual, 13.1).
"""

import asyncio
import contextlib
import ctypes
import os
import stat
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from migrated.linux.cached_stat import stat_cached
from migrated.linux.credentials import give_to
from migrated.linux.procfs import read_path_argument
from migrated.linux.queues import unread_bytes
from migrated.linux.seccomp_notify import OPEN, OPENAT, InterceptedCall, answer, answer_with_descriptor, still_waits
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by
from migrated.relay.read_on_demand import AnnouncedInput
from migrated.relay.threaded_syscalls import CallThreads, ThreadedSyscalls
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.pipes.messages import JobserverFifo, JobserverOpened, JobserverPipe, Tokens, TokenWanted
from migrated.wire.messages import BodyEnded, Message

_UNREAD_S: Final = 0.03
"""A token is left in the pipe for this long, so that the process which waits for it can take it."""
_OWNER_ACCESS: Final = stat.S_IRUSR | stat.S_IWUSR


class PlacedJobserver(GuestSide):
    """`uid`: the job's user."""

    handles = (Tokens,)
    syscalls = (OPEN, OPENAT)

    def __init__(self, guest: Guest, arrival: Arrival, threads: CallThreads, uid: int) -> None:
        super().__init__(guest, arrival)
        self._path = os.fsdecode(arrival.prepare.section(JobserverFifo).jobserver_path)
        self._uid = uid
        self._opens = ThreadedSyscalls(threads)
        self.emulators.append(self._opens)
        self._pipe = -1
        self._inode = 0
        self._timer: asyncio.TimerHandle | None = None

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._path:
            self._opens.take(listener, call, partial(self._open, asyncio.get_running_loop()))
        else:
            answer(listener, call, None)
        return True

    def _open(self, loop: asyncio.AbstractEventLoop, listener: int, call: InterceptedCall) -> None:
        """In a thread, because the lookup may wait for home."""
        directory, address, flags = call.words[:3] if call.number == OPENAT else (AT_FDCWD, *call.words[:2])
        fd = None
        with contextlib.suppress(OSError, ValueError, OverflowError):  # the call then fails, or causes a recall
            path = os.fsdecode(read_path_argument(call.tid, address))
            if inode := self._jobserver_at(call.tid, ctypes.c_int(directory & 0xFFFFFFFF).value, path):
                fd = asyncio.run_coroutine_threadsafe(self._new_end(listener, call, inode, flags), loop).result()
        if fd is None:
            answer(listener, call, None)
            return
        try:
            answer_with_descriptor(listener, call, fd, cloexec=bool(flags & os.O_CLOEXEC))
        finally:
            os.close(fd)

    def _jobserver_at(self, tid: int, directory: int, path: str) -> int:
        """The jobserver's inode number, if the path leads to it and the job may open it; else 0.  Raises OSError."""
        fd = open_as_seen_by(tid, directory, path)
        try:
            status = stat_cached(link := f"/proc/self/fd/{fd}")
            is_permitted = status.st_uid == self._uid and status.st_mode & _OWNER_ACCESS == _OWNER_ACCESS
            is_it = stat.S_ISFIFO(status.st_mode) and os.readlink(link) == self._path
            return status.st_ino if is_it and is_permitted else 0
        finally:
            os.close(fd)

    async def _new_end(self, listener: int, call: InterceptedCall, inode: int, flags: int) -> int | None:
        """The descriptor for the job in place of the FIFO; None if the job has ended, or the FIFO is a later one."""
        if not still_waits(listener, call) or self.guest.link.is_closed or self._inode not in (0, inode):
            return None
        if not self._inode:
            self._make_pipe()
            self._inode = inode
            self.guest.link.post(JobserverOpened(inode))
        return os.open(f"/proc/self/fd/{self._pipe}", flags & (os.O_ACCMODE | os.O_NONBLOCK) | os.O_CLOEXEC)

    def _make_pipe(self) -> None:
        reader, writer = os.pipe()
        try:
            self._pipe = os.open(f"/proc/self/fd/{reader}", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        finally:
            os.close(reader)
            os.close(writer)
        self.guest.cleanup.callback(self._close)
        give_to(self._pipe, self._uid)
        self._watch_for_reader()
        self._watch_for_tokens()

    def _watch_for_reader(self) -> None:
        status = os.fstat(self._pipe)
        awaited = AnnouncedInput(
            (status.st_dev, status.st_ino), lambda: unread_bytes(self._pipe) > 0, lambda: False, lambda _: TokenWanted()
        )
        self.guest.relays.shared_input.told(self, awaited)

    def _watch_for_tokens(self) -> None:
        asyncio.get_running_loop().add_reader(self._pipe, self._on_tokens)

    def _on_tokens(self) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._pipe)
        self._timer = loop.call_later(_UNREAD_S, self._on_timer)

    def _on_timer(self) -> None:
        self._give_back()
        self._watch_for_tokens()

    def _give_back(self) -> None:
        if self._pipe >= 0 and (count := unread_bytes(self._pipe)):
            with contextlib.suppress(BlockingIOError):  # the job has just taken them
                self.guest.link.post(Tokens(os.read(self._pipe, count)))

    def handle(self, message: Message) -> None:
        assert isinstance(message, Tokens)
        if self._pipe >= 0:
            os.write(self._pipe, message.tokens)
            self._watch_for_reader()

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        if self._pipe >= 0:
            self._give_back()
            departure.answer.add(JobserverPipe(os.readlink(f"/proc/self/fd/{self._pipe}")))
        yield

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        self._give_back()

    def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        asyncio.get_running_loop().remove_reader(self._pipe)
        os.close(self._pipe)
        self._pipe = -1
