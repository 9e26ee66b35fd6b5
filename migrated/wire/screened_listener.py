"""A listener on which stray connections, such as those of a port scan, cannot hold up the expected one.

Connections are accepted as they come, and kept until their first bytes show one to be wanted.  Nothing waits for any
single connection, and no byte is consumed.  The kept ones are bounded in number and in age.
"""

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from migrated.linux.poll import readable
from omprotocol.timeouts import scaled

BACKLOG: Final = 4096
MAX_PENDING: Final = 256
"""Connections kept.  Beyond it, those that have hung up are dropped, or else the oldest."""
MAX_PER_ADDRESS: Final = 128
"""The same for the connections from one address, so that one machine cannot displace those of another."""
PENDING_S: Final = scaled(60.0)
"""How long a connection is kept.  One of a page stream waits for its transfer, which home gives up by then."""
ADMIT_S: Final = 10.0
"""How often `admit` is due while no connection arrives."""
RECHECK_S: Final = 0.05
"""How often connections that have sent something else are looked at again: their first bytes may have come in parts."""
_PEEK_BYTES: Final = 4096
IsWanted = Callable[[bytes], bool]


def crowding[Connection](
    pending: Mapping[Connection, str], address: str, per_address: int = MAX_PER_ADDRESS
) -> list[Connection]:
    """Those of the `pending` connections, with their addresses, of which one must go for a new one from `address`."""
    same = [connection for connection, origin in pending.items() if origin == address]
    return same if len(same) >= per_address else list(pending) if len(pending) >= MAX_PENDING else []


@dataclass
class _Kept:
    address: str
    deadline_s: float
    is_silent: bool = True


class ScreenedListener(socket.socket):
    """Takes over the listening socket `fileno`.  A forked child may use it only if its parent has not."""

    def __init__(self, fileno: int) -> None:
        super().__init__(fileno=fileno)
        self.setblocking(False)
        self._pending: dict[socket.socket, _Kept] = {}
        """Oldest first."""
        self._lock = threading.RLock()

    @property
    def watched(self) -> list[socket.socket]:
        """The sockets to wait for after `find` has found nothing, for at most RECHECK_S."""
        return [self, *(connection for connection, kept in self._pending.items() if kept.is_silent)]

    def admit(self) -> None:
        """Empty the kernel's queue and close overdue connections, unless another thread is doing so.  Never blocks."""
        if self._lock.acquire(blocking=False):
            try:
                self._accept_waiting(BACKLOG)
            finally:
                self._lock.release()

    def admit_in_background(self) -> None:
        """Start a thread that calls `admit` whenever that is due, for as long as this process lives."""

        def admit_forever() -> None:
            while True:
                readable([fileno], ADMIT_S)
                self.admit()
                time.sleep(RECHECK_S)

        fileno = self.fileno()
        threading.Thread(target=admit_forever, name="strays", daemon=True).start()

    @contextlib.contextmanager
    def alone(self) -> Iterator[None]:
        """Keep other threads from admitting and closing connections."""
        with self._lock:
            yield

    def find(self, is_wanted: IsWanted) -> socket.socket | None:
        """A connection whose first bytes are wanted, if there is one now.  It stays among the kept ones."""
        with self._lock:
            found = self._search(is_wanted)
            if found is None and self._accept_waiting(MAX_PER_ADDRESS // 2):  # so few that none is dropped unseen
                found = self._search(is_wanted)
            return found

    def take(self, is_wanted: IsWanted, timeout_s: float) -> socket.socket | None:
        """Wait for a connection whose first bytes are wanted, and hand it over.  None after `timeout_s`."""
        end_s = time.monotonic() + timeout_s
        with self._lock:
            while (found := self.find(is_wanted)) is None:
                if (left_s := end_s - time.monotonic()) <= 0:
                    return None
                readable(self.watched, min(left_s, RECHECK_S))
            del self._pending[found]
            return found

    def take_all(self) -> list[socket.socket]:
        """Hand over all kept connections."""
        with self._lock:
            kept, self._pending = list(self._pending), {}
            return kept

    def close(self) -> None:
        """Close the listener and the kept connections."""
        for connection in self.take_all():
            connection.close()
        super().close()

    def _accept_waiting(self, most: int) -> int:
        now = time.monotonic()
        for overdue in [connection for connection, kept in self._pending.items() if kept.deadline_s <= now]:
            self._drop(overdue)
        for count in range(most):
            try:
                connection, (address, *_) = self.accept()
            except OSError:  # none is waiting, or one has failed already; the caller comes again
                return count
            if rivals := crowding({one: kept.address for one, kept in self._pending.items()}, address):
                for dropped in _hung_up(rivals) or rivals[:1]:
                    self._drop(dropped)
            self._pending[connection] = _Kept(address, now + PENDING_S)
        return most

    def _drop(self, connection: socket.socket) -> None:
        del self._pending[connection]
        connection.close()

    def _search(self, is_wanted: IsWanted) -> socket.socket | None:
        for connection in readable(list(self._pending), 0):
            try:
                first_bytes = connection.recv(_PEEK_BYTES, socket.MSG_PEEK | socket.MSG_DONTWAIT)
            except OSError:  # it was reset
                first_bytes = b""
            if not first_bytes:
                self._drop(connection)
            elif is_wanted(first_bytes):
                return connection
            else:
                self._pending[connection].is_silent = False
        return None


@contextlib.contextmanager
def screened(listener: socket.socket) -> Iterator[ScreenedListener]:
    """`listener` itself if it is screened.  Otherwise a screened duplicate, whose kept connections close at the end."""
    if isinstance(listener, ScreenedListener):
        yield listener
    else:
        with ScreenedListener(listener.dup().detach()) as duplicate:
            yield duplicate


def _hung_up(connections: list[socket.socket]) -> list[socket.socket]:
    poll = select.poll()
    for connection in connections:
        poll.register(connection, select.POLLRDHUP)
    ended = {fd for fd, _ in poll.poll(0)}
    return [connection for connection in connections if connection.fileno() in ended]
