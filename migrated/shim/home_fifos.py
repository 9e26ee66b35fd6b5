"""FIFOs that the body opens while it is away: the home side.

Each is opened here, with the rights of the process's user, while the body waits; when somebody has come to the other
end, the guest is told, and a relay begins.  That the body has closed a FIFO is known here a moment later: whoever has
written to it in that moment has written for the next reader, so our end stays for a while.
"""

from __future__ import annotations

import asyncio
import errno
import os
import stat
from dataclasses import dataclass

from migrated.mfs.session import Credentials
from migrated.network.stream import unread_bytes
from migrated.network.user import acting_as
from migrated.shim.fifo_messages import FifoLeft, FifoMessage, FifoReady, FifoTaken, FifoWanted
from migrated.shim.home_relays import HomeRelays
from migrated.shim.relay_ends import Post, hung_up

WAITING_MAX = 1000
_LOOK_S = 0.1
_LINGER_S = 5.0
"""For the body to open the FIFO again; a writer that nobody reads any more hears of it so much later."""


@dataclass
class _Reader:
    """Our own descriptor of a FIFO that the body reads, or has read until `left_s`."""

    fd: int
    inode: int
    left_s: float | None = None


class HomeFifos:
    """Those of one residence: what the body waits for, by relay."""

    def __init__(self, relays: HomeRelays, user: Credentials, post: Post) -> None:
        self._relays = relays
        self._user = user
        self._post = post
        self._waiting: dict[int, tuple[FifoWanted, int]] = {}
        self._readers: dict[int, _Reader] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def handle(self, message: FifoMessage) -> None:
        """Take a word of the guest."""
        match message:
            case FifoWanted(relay=number) if number not in self._waiting and len(self._waiting) < WAITING_MAX:
                self._open(message)
            case FifoTaken(relay=number) if number in self._waiting:
                wanted, fd = self._waiting.pop(number)
                self._loop.remove_reader(fd)
                if wanted.access == os.O_RDONLY:
                    self._readers[number] = _Reader(os.dup(fd), wanted.inode)
                    self._timer = self._timer or self._loop.call_later(_LOOK_S, self._look)
                self._relays.add_fifo(number, fd, wanted.access)
            case FifoLeft(relay=number) if number in self._waiting:
                self._drop(number)

    def close(self) -> None:
        """Wait for nobody any more."""
        for number in list(self._waiting):
            self._drop(number)
        for reader in self._readers.values():
            os.close(reader.fd)
        self._readers.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self) -> None:
        """End relays whose writers are gone, and readers that nobody needs any more."""
        now_s = self._loop.time()
        for number, reader in list(self._readers.items()):
            relay = self._relays.find(number)
            if relay is not None and relay.source is not None and (relay.source.ended or relay.source.fd < 0):
                relay.source.close()
                self._relays.release(relay)
                relay = None
            if relay is not None:
                continue
            reader.left_s = reader.left_s or now_s
            is_read_again = any(wanted.inode == reader.inode for wanted, _ in self._waiting.values()) or any(
                other.inode == reader.inode and other.left_s is None for other in self._readers.values()
            )
            is_needed = unread_bytes(reader.fd) or not hung_up(reader.fd)
            if is_read_again or not is_needed or now_s - reader.left_s > _LINGER_S:
                os.close(self._readers.pop(number).fd)
        self._timer = self._loop.call_later(_LOOK_S, self._look) if self._readers else None

    def _open(self, wanted: FifoWanted) -> None:
        """Said again, it is tried again: so a writer finds its reader."""
        try:
            with acting_as(self._user):
                fd = os.open(wanted.path, wanted.access | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOCTTY)
        except OSError as error:
            if error.errno not in (errno.ENXIO, errno.EACCES, errno.ENOENT):
                raise
            return
        status = os.fstat(fd)
        if not stat.S_ISFIFO(status.st_mode) or status.st_ino != wanted.inode:
            os.close(fd)
            return
        self._waiting[wanted.relay] = wanted, fd
        if wanted.access == os.O_WRONLY:
            self._post(FifoReady(relay=wanted.relay))
            return
        earlier = next((reader for reader in self._readers.values() if reader.inode == wanted.inode), None)
        if earlier is not None and unread_bytes(fd):  # only that one is told that who has written this is gone
            os.dup2(earlier.fd, fd, inheritable=False)
        self._loop.add_reader(fd, self._somebody_writes, wanted.relay, fd)

    def _somebody_writes(self, number: int, fd: int) -> None:
        self._loop.remove_reader(fd)
        self._post(FifoReady(relay=number))

    def _drop(self, number: int) -> None:
        _, fd = self._waiting.pop(number)
        self._loop.remove_reader(fd)
        os.close(fd)
