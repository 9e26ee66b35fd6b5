"""Home's end of a listening unix socket: accepts connections, which are then announced to the host."""

import contextlib
import fcntl
import os
import socket
from collections.abc import Callable

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.poll import readable
from migrated.linux.syscalls import set_file_user
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.ends import Post, Source
from migrated.relay.read_on_demand import OnDemand

BACKLOG_PAUSE_S = 0.01


def connect_to(listener: socket.socket, client: Credentials) -> socket.socket:
    """Repeat a connection that `client` was permitted to make.  Raises OSError; BlockingIOError if it must wait."""
    with contextlib.ExitStack() as always, contextlib.ExitStack() as on_error:
        always.callback(os.close, file := fcntl.ioctl(listener, OPEN_FILE))  # works even if it was renamed or deleted
        with acting_as(client):
            sock = on_error.enter_context(socket.socket(socket.AF_UNIX, listener.type | socket.SOCK_NONBLOCK))
            set_file_user(0)
            sock.connect(f"/proc/self/fd/{file}")
        on_error.pop_all()
        return sock


class HomeListener(Source):
    """Accepts connections unless paused, and passes them to `accepted`.  Owns `sock`.

    The socket stays blocking if it is, because the process gets it back.  A pending connection does not go away unless
    somebody accepts it, so accept(2) cannot block after poll(2).
    """

    def __init__(self, relay: int, sock: socket.socket, post: Post, accepted: Callable[[socket.socket], None]) -> None:
        self._sock = sock
        self._accepted = accepted
        super().__init__(relay, sock.fileno(), post, paused=True)

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def _read_once(self) -> bool:
        if not readable([self._sock], 0):
            return False
        try:
            client, _ = self._sock.accept()
        except OSError:
            return False  # the client has given up
        self._accepted(client)
        return True


class SharedListener(OnDemand, HomeListener):
    """A listener that other processes at home share.  A body that waits for a connection is recalled.

    If that fails, one connection is accepted for it, unless the socket is blocking: one of the others could be faster,
    and accept(2) would then block the shim.
    """

    def _may_read(self) -> bool:
        return super()._may_read() and not (self._wanted_bytes and os.get_blocking(self.fd))

    def _has_input(self) -> bool:
        return True

    def _read_once(self) -> bool:
        self._take_wanted()
        return super()._read_once()
