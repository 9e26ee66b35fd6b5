"""Has a host look up each directory that is renamed or removed at home.

The host's kernel learns a new name only through a lookup, and until then getcwd(2) returns the old one.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Iterator

from migrated.mfs.path_lookups import PathLookups
from migrated.mfs.server.directory_notices import PATH_BYTES
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.resource import Resource
from migrated.wire.messages import Delivery, Message


class DirectoryRenamed(Message, tag="Renamed"):
    """From home: a directory that the body has looked up was renamed to this path, or the path was removed."""

    is_effect = False
    delivery = Delivery.URGENT
    path: bytes


class HomeDirectories(HomeSide):
    """Passes on what the file server reports."""

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._early: dict[Session, list[bytes]] = {}
        """For each body that does not run yet.  Its guest shim would take any message for the end of the move."""
        self._attached: Session | None = None

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._early[session], loop = [], asyncio.get_running_loop()
        with ours:
            loop.add_reader(ours, self._read, ours, session)
            try:
                yield FileServerPart(lambda: {"directory_notices": theirs}, [theirs])
            finally:
                loop.remove_reader(ours)
                self._early.pop(session, None)

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._attached = session
        yield

    def resume(self) -> None:
        if (session := self._attached) is not None:
            for path in self._early.pop(session, ()):
                session.link.post(DirectoryRenamed(path=path))

    def _read(self, channel: socket.socket, session: Session) -> None:
        path, directories, _, _ = socket.recv_fds(channel, PATH_BYTES, 1)
        for directory in directories:
            path = os.readlink(b"/proc/self/fd/%d" % directory)
            os.close(directory)
        if not path:  # the file server has ended
            asyncio.get_running_loop().remove_reader(channel)
        elif session in self._early:
            self._early[session].append(path)
        else:
            session.link.post(DirectoryRenamed(path=path))


class GuestDirectories(GuestSide):
    handles = (DirectoryRenamed,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._lookups = PathLookups(os.path.exists)

    def handle(self, message: Message) -> None:
        assert isinstance(message, DirectoryRenamed)
        self._lookups.add(b"/proc/%d/root%s" % (self.guest.jail.init_pid, message.path))


DIRECTORIES = Resource("directories", home=HomeDirectories, guest=GuestDirectories)
