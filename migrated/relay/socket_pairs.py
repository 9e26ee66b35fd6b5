"""Creates unix sockets in the jail's network namespace, mostly pairs with one end each for body and shim.

They must be in that namespace because CRIU looks for the body's sockets there at the next dump.  Nothing here changes a
socket that the body already has.
"""

import contextlib
import os
import socket
from collections.abc import Callable, Iterable

from migrated.core.errors import ProcessGone
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.netns import inside
from migrated.linux.syscalls import copy_descriptor, set_file_user
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.sockets.inet_diag import open_diag
from migrated.probe.sockets.unix_diag import UnixSocket, unix_sockets


class JailSockets:
    """Creates and queries unix sockets in the network namespace of `jail_pid`."""

    def __init__(self, jail_pid: int) -> None:
        """Open the jail's network namespace, and a sock_diag socket in it.  Raises OSError."""
        self._namespace = os.open(f"/proc/{jail_pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        with inside(self._namespace):
            self._diag = open_diag()

    def pair(self, kind: int, peer: Credentials) -> tuple[socket.socket, socket.socket]:
        """A connected pair of this type, for which SO_PEERCRED reports `peer`.  Raises OSError."""
        with inside(self._namespace), acting_as(peer):
            return socket.socketpair(socket.AF_UNIX, kind)

    def accepted_pair(self, kind: int, peer: Credentials, name: bytes) -> tuple[socket.socket, socket.socket]:
        """Like `pair`, but the first end was accepted at the abstract `name`, which is free again afterwards."""
        with inside(self._namespace), acting_as(peer), socket.socket(socket.AF_UNIX, kind) as listener:
            listener.bind(name)
            listener.listen()
            client = socket.socket(socket.AF_UNIX, kind)
            client.connect(name)
            return listener.accept()[0], client

    def one(self, kind: int) -> socket.socket:
        """Create an unconnected unix socket of type `kind` in the jail's namespace.  Raises OSError."""
        with inside(self._namespace):
            return socket.socket(socket.AF_UNIX, kind)

    def connect_as(
        self, kind: int, name: str | bytes, client: Credentials, bind: Callable[[socket.socket], None] | None = None
    ) -> socket.socket:
        """A socket connected to `name` with the credentials `client`, without a check of file permissions.

        `bind` gives it a name first.  Raises OSError; BlockingIOError if the listener's backlog is full.
        """
        sock = self.one(kind | socket.SOCK_NONBLOCK)
        try:
            if bind is not None:
                bind(sock)
            with acting_as(client):
                set_file_user(0)
                sock.connect(name)
        except OSError:
            sock.close()
            raise
        return sock

    def known(self) -> dict[int, UnixSocket]:
        """All unix sockets of the namespace, by inode.  Raises OSError."""
        return unix_sockets(self._diag)

    def peer_of(self, inode: int) -> int:
        """The inode of this socket's peer; 0 if the peer is closed."""
        found = self.known().get(inode)
        return found.peer if found is not None else 0

    def is_gone(self, inode: int) -> bool:
        """Whether this socket's peer is closed."""
        return not self.peer_of(inode)

    def close(self) -> None:
        """Release the namespace.  The sockets created in it stay open."""
        self._diag.close()
        os.close(self._namespace)


def copy_body_descriptor(is_wanted: Callable[[Descriptor], bool], pids: Iterable[int]) -> int | None:
    """A copy of the first descriptor of these stopped processes that `is_wanted` accepts, or None."""
    for pid in pids:
        with contextlib.suppress(OSError, ProcessGone):
            for entry in read_descriptors(pid):
                if is_wanted(entry):
                    return copy_descriptor(pid, entry.fd)
    return None
