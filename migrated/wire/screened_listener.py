"""A listener on which stray connections, such as those of a port scan, cannot hold up the expected one.

Connections are accepted as they come, and kept until their first bytes show one to be wanted.  Nothing waits for any
single connection, and no byte is consumed.  The kept ones are bounded in number.
"""

from __future__ import annotations

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

from migrated.linux.poll import readable

BACKLOG: Final = 4096
MAX_PENDING: Final = 256
"""Connections kept.  Beyond it, those that have hung up are dropped, or else the oldest."""
RECHECK_S: Final = 0.05
"""How often connections that have sent something else are looked at again: their first bytes may have come in parts."""
_PEEK_BYTES: Final = 4096
IsWanted = Callable[[bytes], bool]


class ScreenedListener(socket.socket):
    """Takes over the listening socket `fileno`.  A forked child may use it only if its parent has not."""

    def __init__(self, fileno: int) -> None:
        super().__init__(fileno=fileno)
        self.setblocking(False)
        self._pending: dict[socket.socket, bool] = {}
        """Oldest first, each with whether it has been silent so far."""
        self._lock = threading.RLock()

    @property
    def watched(self) -> list[socket.socket]:
        """The sockets to wait for after `find` has found nothing, for at most RECHECK_S."""
        return [self, *(connection for connection, is_silent in self._pending.items() if is_silent)]

    def admit(self) -> None:
        """Empty the kernel's queue, so that it cannot fill up, unless a thread in `take` is doing so.  Never blocks."""
        if self._lock.acquire(blocking=False):
            try:
                self._accept_waiting(BACKLOG)
            finally:
                self._lock.release()

    def find(self, is_wanted: IsWanted) -> socket.socket | None:
        """A connection whose first bytes are wanted, if there is one now.  It stays among the kept ones."""
        with self._lock:
            found = self._search(is_wanted)
            if found is None and self._accept_waiting(
                MAX_PENDING // 2
            ):  # so few that none is dropped before it is seen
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
        for count in range(most):
            try:
                connection, _ = self.accept()
            except OSError:  # none is waiting, or one has failed already; the caller comes again
                return count
            if len(self._pending) >= MAX_PENDING:
                for dropped in _hung_up(list(self._pending)) or [next(iter(self._pending))]:
                    del self._pending[dropped]
                    dropped.close()
            self._pending[connection] = True
        return most

    def _search(self, is_wanted: IsWanted) -> socket.socket | None:
        for connection in readable(list(self._pending), 0):
            try:
                first_bytes = connection.recv(_PEEK_BYTES, socket.MSG_PEEK | socket.MSG_DONTWAIT)
            except OSError:  # it was reset
                first_bytes = b""
            if not first_bytes:
                del self._pending[connection]
                connection.close()
            elif is_wanted(first_bytes):
                return connection
            else:
                self._pending[connection] = False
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
