"""The records of the CHAN frame.  They may only gain fields with defaults."""

import os
import socket

import msgspec

from migrated.core.ip_packets import Address
from migrated.linux.socket_options import Option
from migrated.relay.termios import TerminalState


class SocketFile(msgspec.Struct, frozen=True):
    """The file of a unix socket.  `directory`: where a relative name begins."""

    directory: str
    mode: int
    is_deleted: bool


class SavedSocket(msgspec.Struct):
    """A TCP or UDP socket, or a unix socket that has a name or a peer with a name.

    `link`: its text in /proc/PID/fd.  `backlog`: None unless it listens.  `peer`: the link of the other end; "" if that
    is closed, None if there is none.  `remote`: what getpeername(2) says of a TCP or UDP socket.  `shutdown`: see
    UnixSocket.
    """

    link: str
    family: int
    type: int
    address: bytes | Address
    options: list[Option]
    file: SocketFile | None = None
    backlog: int | None = None
    peer: str | None = None
    remote: Address | None = None
    unread: list[bytes] = []
    shutdown: int = 0

    @property
    def is_bound(self) -> bool:
        """Whether it has a name or a port."""
        return bool(self.address if isinstance(self.address, bytes) else self.address[1])

    @property
    def is_connection(self) -> bool:
        """Whether it is an end of a connection, which a datagram socket with a peer is not."""
        return self.peer is not None and self.type != socket.SOCK_DGRAM

    @property
    def path(self) -> str:
        """The absolute path of its file; "" if it has none."""
        if self.file is None or not isinstance(self.address, bytes):
            return ""
        return os.path.join(self.file.directory, os.fsdecode(self.address))


class SavedFifo(msgspec.Struct, frozen=True):
    """A named pipe that only the job has open.  `size_bytes`: its capacity.  `is_hung_up`: one side has closed it."""

    link: str
    inode: int
    mode: int
    size_bytes: int
    unread: bytes
    is_hung_up: bool


class SavedTerminal(msgspec.Struct, frozen=True):
    """A pseudo terminal of which the job has both ends, and that controls no session.

    `path`: its slave.  `masters`: PIDs and descriptors.  `output`: the unread data at the master.
    """

    path: str
    masters: list[tuple[int, int]]
    state: TerminalState
    output: bytes


class JobChannels(msgspec.Struct, frozen=True):
    """The connections within a job that have names or addresses.  Plain pipes and socket pairs are in `SavedJob`."""

    sockets: list[SavedSocket] = []
    fifos: list[SavedFifo] = []
    terminals: list[SavedTerminal] = []

    @property
    def links(self) -> set[str]:
        """What /proc/PID/fd shows for the sockets and named pipes."""
        return {one.link for one in self.sockets} | {one.link for one in self.fifos}
