"""Home's side of FIFOs whose other end has not been opened yet.

While the body waits, the shim opens the FIFO with the user's credentials.  When another process opens the other end,
the host is told and a relay starts or continues.  Home learns with a delay that the body has closed a FIFO.  Data
written in that interval belongs to the next reader, so the shim keeps its end open for a while: it lingers.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import close_descriptors
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.queues import unread_bytes
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.other_holders import identity, is_read_elsewhere
from migrated.probe.status import ProcessVanished
from migrated.probe.tree import PIPES
from migrated.relay.ends import Post
from migrated.relay.home_end import HomeRelay
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, PipeResized
from migrated.relay.packet_ends import PacketSink
from migrated.relay.packet_pipes import is_written_to
from migrated.relay.reopen import reopen_nonblocking, resize
from migrated.resources.pipes.fifo_open_waiters import held_fifos
from migrated.resources.pipes.messages import FifoFound, FifoOpened, FifoReady, FifoWaitEnded, FifoWanted
from migrated.wire.messages import Message

WAITING_MAX = 1000
_POLL_S = 0.1
_LINGER_S = 5.0
"""How long an end lingers for the body to reopen the FIFO.  A writer without a reader gets its EPIPE that late."""


@dataclass
class _End:
    """The shim's descriptor of a FIFO that the body has or had open with `flags` (see FifoWanted).

    `relay`: the finished relay that carried it, if any.
    """

    fd: int
    inode: int
    flags: int
    relay: HomeRelay | None = None

    @property
    def is_still_relayed(self) -> bool:
        """Whether the finished relay is still open.  It admits writers until it is closed, between moves."""
        return self.relay is not None and self.relay.fd >= 0

    @property
    def is_read(self) -> bool:
        return self.flags & os.O_ACCMODE != os.O_WRONLY


class HomeFifos:
    """The FIFOs of one process tree while it is away."""

    def __init__(
        self,
        relays: HomeRelays,
        user: Credentials,
        deputies: Callable[[], Mapping[int, Deputy]],
    ) -> None:
        self._relays = relays
        self._user = user
        self._deputies = deputies
        self._post: Post | None = None
        self._pids: list[int] = []
        """The processes of the tree, once it has come home."""
        self._waiting: dict[int, _End] = {}
        self._lingering: list[tuple[_End, float]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def attach(self, post: Post) -> None:
        """Send to a new host through `post`, and end the current waits: that host will repeat the requests."""
        self._post = post
        self._give_up_waits()

    def _give_up_waits(self) -> None:
        for number in list(self._waiting):
            self._give_up(number)

    def _give_up(self, number: int) -> None:
        """Stop waiting for the other end of a FIFO, and let the shim's end linger.

        If a relay already reads the FIFO, close this end instead: the relay's open file knows which writers have gone.
        """
        if number in self._waiting:
            end = self._end_wait(number)
            if self._read_relay(number) is None:
                self._linger(end)
            else:
                os.close(end.fd)

    def handle(self, message: Message) -> None:
        """Act on a message from the host.  Must see Broken before the relay table does."""
        match message:
            case FifoWanted(relay=number) if number in self._waiting or len(self._waiting) < WAITING_MAX:
                self._wait(message)
            case FifoFound(end=wanted):
                if (end := self._open(wanted)) is not None:
                    self._relays.relays.append(_relay(wanted.relay, end))
            case FifoOpened(relay=number) if number in self._waiting:
                self._begin(number, self._end_wait(number))
            case FifoWaitEnded(relay=number):
                self._give_up(number)
            case PipeResized(relay=number, size_bytes=size_bytes):
                relay = self._relays.find(number)
                if relay is not None and relay.descriptor.kind in PIPES and relay.fd >= 0:
                    resize(relay.fd, size_bytes)
            case Broken(relay=number) if (relay := self._read_relay(number)) is not None:
                self._give_up(number)
                self._linger(_End(os.dup(relay.fd), relay.descriptor.inode, os.O_RDONLY, relay))

    def came_home(self, pids: list[int]) -> None:
        """The tree runs at home, and the relays are about to close: keep written data until it opens the FIFOs."""
        self._pids = pids
        for relay in filter(_is_read_fifo, self._relays.relays):
            self._linger(_End(os.dup(relay.fd), relay.descriptor.inode, os.O_RDONLY))
        self._give_up_waits()
        self._relays = HomeRelays()
        self._poll()

    async def lingered(self) -> None:
        """Wait until no end lingers, which takes a few seconds at most."""
        while self._lingering:
            await asyncio.sleep(_POLL_S)

    def close(self) -> None:
        """End all waits and close all ends."""
        for end in [*map(self._end_wait, list(self._waiting)), *(end for end, _ in self._lingering)]:
            os.close(end.fd)
        self._lingering.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _read_relay(self, number: int) -> HomeRelay | None:
        relay = self._relays.find(number)
        return relay if relay is not None and _is_read_fifo(relay) else None

    def _readers(self, *, lingering: bool) -> set[int]:
        """Inodes of the FIFOs that the shim has open for reading."""
        ends = [*self._waiting.values(), *(end for end, _ in self._lingering if lingering)]
        relays = [one for one in self._relays.relays if _is_read_fifo(one) and (lingering or not one.is_finished)]
        return {end.inode for end in ends if end.is_read} | {one.descriptor.inode for one in relays}

    def _wait(self, wanted: FifoWanted) -> None:
        """Open the FIFO and wait for its other end.  A repeated request retries, which is how a writer connects."""
        assert self._post is not None
        end = self._waiting.get(wanted.relay) or self._end_for(wanted)
        if end is None:
            if wanted.flags == os.O_WRONLY | os.O_NONBLOCK:
                self._post(FifoReady(relay=wanted.relay, is_there=False))
            return
        self._waiting[wanted.relay] = end
        if end.is_read and not self._has_writer(end):
            self._loop.add_reader(end.fd, self._on_writer, wanted.relay, end)
        else:
            self._post(FifoReady(relay=wanted.relay))

    def _has_writer(self, end: _End) -> bool:
        """Whether a process other than the shim and the deputies is a writer.  A silent one causes no poll event."""
        if end.flags & os.O_ACCMODE == os.O_RDWR or not is_written_to(end.fd):
            return False
        is_ours = any(one.outward and one.fd >= 0 and one.descriptor.inode == end.inode for one in self._relays.relays)
        held = held_fifos(self._deputies()).get(end.inode)
        return not (is_ours or (held is not None and held.is_written))

    def _end_for(self, wanted: FifoWanted) -> _End | None:
        if (relay := self._read_relay(wanted.relay)) is not None:
            # A new description reports no hang-up for writers that closed before it was opened.
            return _End(reopen_nonblocking(relay.fd, os.O_RDONLY), relay.descriptor.inode, wanted.flags)
        return self._open(wanted)

    def _open(self, wanted: FifoWanted) -> _End | None:
        """Open the FIFO as the user.  None if it is missing, not accessible, or has no reader but the shim."""
        is_read = wanted.flags & os.O_ACCMODE != os.O_WRONLY
        if not is_read and wanted.inode in self._readers(lingering=True):
            return None
        try:
            with acting_as(self._user):
                fd = os.open(wanted.path, (os.O_RDONLY if is_read else os.O_WRONLY) | os.O_NONBLOCK | os.O_NOCTTY)
        except OSError:
            return None
        status = os.fstat(fd)
        if not stat.S_ISFIFO(status.st_mode) or status.st_ino != wanted.inode:
            os.close(fd)
            return None
        earlier = next((end for end, _ in self._lingering if end.inode == status.st_ino), None)
        if is_read and earlier is not None and unread_bytes(fd):  # only the earlier description reports the hang-up
            os.dup2(earlier.fd, fd, inheritable=False)
        return _End(fd, status.st_ino, wanted.flags)

    def _on_writer(self, number: int, end: _End) -> None:
        """Report a writer, unless the tree has both ends and other processes read the FIFO too.

        What such a tree writes stays on the host, so it must not take data from others, such as jobserver tokens.
        """
        assert self._post is not None
        self._loop.remove_reader(end.fd)
        ours, link = {os.getpid(), *self._deputies()}, f"/proc/self/fd/{end.fd}"
        is_own = end.flags & os.O_ACCMODE == os.O_RDWR
        if not (is_own and is_read_elsewhere(ours, {os.readlink(link)}, {identity(link)})):
            self._post(FifoReady(relay=number))

    def _begin(self, number: int, end: _End) -> None:
        if (relay := self._read_relay(number)) is not None:
            os.close(end.fd)
        else:
            self._relays.relays.append(relay := _relay(number, end))
            if end.is_read:
                self._close_in_deputies(os.fstat(end.fd))
        self._attach(relay)

    def _attach(self, relay: HomeRelay) -> None:
        """Relay a FIFO whose other end has been opened, for the first time or again."""
        table = self._relays
        if relay.outward:
            relay.sink = PacketSink(relay.number, reopen_nonblocking(relay.fd, os.O_WRONLY), table.post)
            return
        if relay.source is not None:
            relay.source.close()
        relay.source = relay.pipe_source(table.post, table.call_home)
        if not table.is_paused:
            relay.source.resume()

    def _close_in_deputies(self, fifo: os.stat_result) -> None:
        """Close the deputies' ends of a FIFO that moved with the tree; otherwise it would never reach end of file."""
        for pid, deputy in self._deputies().items():
            with contextlib.suppress(ProcessVanished):
                held = [
                    one.fd for one in read_descriptors(pid) if (one.device, one.inode) == (fifo.st_dev, fifo.st_ino)
                ]
                if held:
                    close_descriptors(pid, deputy, held)

    def _end_wait(self, number: int) -> _End:
        end = self._waiting.pop(number)
        self._loop.remove_reader(end.fd)
        return end

    def _linger(self, end: _End) -> None:
        if end.is_read and (end.is_still_relayed or is_written_to(end.fd)):
            self._lingering.append((end, self._loop.time() + _LINGER_S))
            self._timer = self._timer or self._loop.call_later(_POLL_S, self._poll)
        else:
            os.close(end.fd)

    def _poll(self) -> None:
        """Close the lingering ends that are no longer needed."""
        if self._timer is not None:
            self._timer.cancel()
        read_again = self._readers(lingering=False) | held_fifos(self._pids).keys()
        before, self._lingering, now_s = self._lingering, [], self._loop.time()
        for end, until_s in before:
            is_needed = end.inode not in read_again and now_s < until_s and is_written_to(end.fd)
            if not (is_needed or end.is_still_relayed):
                os.close(end.fd)
                continue
            self._lingering.append((end, now_s + _LINGER_S if end.is_still_relayed else until_s))
            if self._pids and unread_bytes(end.fd):
                # The writer did not block, as the shim was a reader, and may be gone: wake any blocked open(2).
                os.close(reopen_nonblocking(end.fd, os.O_WRONLY))
        self._timer = self._loop.call_later(_POLL_S, self._poll) if self._lingering else None


def _is_read_fifo(relay: HomeRelay) -> bool:
    return relay.descriptor.kind == "fifo" and relay.inward and relay.fd >= 0


def _relay(number: int, end: _End) -> HomeRelay:
    """Create a relay that owns `end.fd`.

    It reads on demand only if the body reads with blocking calls, since the host can detect no other kind of wait.
    """
    access = os.O_RDONLY if end.is_read else os.O_WRONLY
    descriptor = Descriptor(-1, "fifo", "", end.inode, 0, 0, access, 0, 0)
    return HomeRelay(number, descriptor, end.fd, is_shared=end.flags == os.O_RDONLY)
