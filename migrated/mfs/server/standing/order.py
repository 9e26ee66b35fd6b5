"""What a placer and a standing file server share about changes at home, besides the order of invalidations."""

import contextlib
import socket
from collections.abc import Iterator
from typing import Final

from migrated.mfs.server.standing.mapped_files import MappedForWriting, SearchingOrder

_PATH_BYTES: Final = 4096


class StandingOrder(SearchingOrder):
    """`renames` is readable when `take_renamed` has a path."""

    def __init__(self, mapped: MappedForWriting) -> None:
        super().__init__(mapped)
        self.renames, self._servers_end = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.for_server.add(self._servers_end.fileno())

    def tell_renamed(self, path: bytes) -> None:
        """In the server: a directory that the host knows has got this path, or the path was removed."""
        with contextlib.suppress(BlockingIOError):  # the placer hangs
            self._servers_end.send(path)

    def take_renamed(self) -> Iterator[bytes]:
        """In the placer: those paths."""
        with contextlib.suppress(BlockingIOError):
            while True:
                yield self.renames.recv(_PATH_BYTES)

    def close(self) -> None:
        super().close()
        self.renames.close()
        self._servers_end.close()


class CompilerOrder(StandingOrder):
    """Only a start, and a message that a job can observe, request a flush.

    In a build inotify always has events, so each other message would cost the server two wake-ups.
    """

    def poll(self) -> None:
        pass

    def announce(self) -> None:
        super().poll()
