"""Unix sockets made for a body: pairs in its network namespace, of which it gets one end and this shim keeps the other.

In that namespace, because CRIU looks there for what a body has when it goes on.  Nothing here changes a socket that the
body has already.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Iterable

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.netns import inside
from migrated.linux.syscalls import copy_descriptor, set_file_user
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.inet_diag import open_diag
from migrated.probe.status import ProcessVanished
from migrated.probe.unix_diag import UnixSocket, unix_sockets


class JailSockets:
    """The network namespace of a process of the jail, seen from this one."""

    def __init__(self, jail_pid: int) -> None:
        """Raises OSError."""
        self._namespace = os.open(f"/proc/{jail_pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        with inside(self._namespace):
            self._diag = open_diag()

    def pair(self, kind: int, peer: Credentials) -> tuple[socket.socket, socket.socket]:
        """Two connected sockets of this type, made by `peer` for whoever asks (SO_PEERCRED).  Raises OSError."""
        with inside(self._namespace), acting_as(peer):
            return socket.socketpair(socket.AF_UNIX, kind)

    def one(self, kind: int) -> socket.socket:
        """A socket of this type.  Raises OSError."""
        with inside(self._namespace):
            return socket.socket(socket.AF_UNIX, kind)

    def calling(self, kind: int, name: str | bytes, caller: Credentials) -> socket.socket:
        """A socket connected to `name` for `caller`, who may.  Raises OSError; BlockingIOError: too many wait there."""
        sock = self.one(kind | socket.SOCK_NONBLOCK)
        try:
            with acting_as(caller):
                set_file_user(0)
                sock.connect(name)
        except OSError:
            sock.close()
            raise
        return sock

    def known(self) -> dict[int, UnixSocket]:
        """All that there are, by inode.  Raises OSError."""
        return unix_sockets(self._diag)

    def peer_of(self, inode: int) -> int:
        """The inode of the other end of this socket of ours; 0 when nobody holds it any more."""
        found = self.known().get(inode)
        return found.peer if found is not None else 0

    def is_gone(self, inode: int) -> bool:
        """Whether nobody holds the other end of this socket of ours any more."""
        return not self.peer_of(inode)

    def close(self) -> None:
        """Forget the namespace; the sockets stay."""
        self._diag.close()
        os.close(self._namespace)


def body_end(is_wanted: Callable[[Descriptor], bool], family: Iterable[int]) -> int | None:
    """Our own descriptor for the first such one that one of these (stopped) processes has; None: they have none."""
    for pid in family:
        with contextlib.suppress(OSError, ProcessVanished):
            for entry in read_descriptors(pid):
                if is_wanted(entry):
                    return copy_descriptor(pid, entry.fd)
    return None
