"""Creates the job's sockets that have addresses, with the user's rights and ordinary calls.

Each connection is made through a temporary listener at the address of one end, and its unread data is sent again.  The
job's own listeners are created last, so that no other process can take the place of one of the job's clients.
"""

import contextlib
import errno
import os
import socket
import stat
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

from migrated.checkpoint.file.channels import SavedSocket
from migrated.checkpoint.restarting.new_paths import NewPaths
from migrated.linux.queues import send_unread
from migrated.linux.socket_options import RESET_AT_CLOSE, set_options
from migrated.probe.sockets.inet_diag import inet_sockets, open_diag
from migrated.probe.sockets.unix_diag import ENDS_RECEIVING, ENDS_SENDING, unix_sockets
from migrated.resources.inet.proxy_namespace import normalize_address
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_TIMEOUT_S: Final = scaled(20.0)
_TIME_WAIT_S, _PAUSE_S = 70.0, 1.0
"""The kernel keeps the ports of a closed connection for about a minute."""


class _AddressTaken(MosixError):
    def __init__(self, saved: SavedSocket, why: str) -> None:
        if isinstance(saved.address, bytes):
            self.port, name = 0, "socket " + os.fsdecode(saved.address).replace("\0", "@")
        else:
            self.port, name = saved.address[1], f"port {saved.address[1]} of {saved.address[0]}"
        super().__init__("address-taken", f"its {name} is not available ({why}); try again when it is")


class NewSockets:
    """Call `create`, and `close` once the job has the sockets."""

    def __init__(self, saved: list[SavedSocket], new_paths: NewPaths) -> None:
        self._saved, self._new_paths = {one.link: one for one in saved}, new_paths
        self._uses = Counter(one.address for one in saved if one.address)
        self._sockets: dict[str, socket.socket] = {}
        self._peers: dict[str, socket.socket] = {}
        self._held = contextlib.ExitStack()

    def create(self) -> None:
        """Blocks while a closed connection keeps one of the ports.  Raises MosixError, OSError."""
        deadline = time.monotonic() + _TIME_WAIT_S
        while True:
            try:
                self._bind_and_connect()
                break
            except _AddressTaken as error:
                self.close()
                if time.monotonic() > deadline or not _is_closing(error.port):
                    raise
                time.sleep(_PAUSE_S)
        for link, peer in self._peers.items():
            _refill(self._sockets[link], peer, self._saved[link])
        for link, sock in self._sockets.items():
            _apply_settings(sock, self._saved[link])

    def fd_of(self, link: str) -> int | None:
        """The descriptor of the socket that replaces `link`; None if that is none of these sockets."""
        return self._sockets[link].fileno() if link in self._sockets else None

    def close(self) -> None:
        """Close the descriptors of this process."""
        self._held.close()
        self._sockets.clear()

    def _bind_and_connect(self) -> None:
        # A deleted file comes before a later file of the same name.
        in_order = sorted(self._saved.values(), key=lambda one: not (one.file and one.file.is_deleted))
        for saved in in_order:
            if saved.is_connection and saved.link not in self._sockets:
                self._make_connection(saved, self._saved[saved.peer] if saved.peer else _closed_peer_of(saved))
        for saved in sorted(in_order, key=lambda one: one.backlog is not None):
            if not saved.is_connection:
                with self._bound(saved) as sock:
                    self._sockets[saved.link] = sock
                    if saved.backlog is not None:
                        sock.listen(saved.backlog)
        for saved in in_order:
            if saved.type == socket.SOCK_DGRAM and saved.remote:
                self._sockets[saved.link].connect(saved.remote)
            elif saved.type == socket.SOCK_DGRAM and saved.peer:
                with _in_directory_of(peer := self._saved[saved.peer]):
                    self._sockets[saved.link].connect(peer.address)

    def _make_connection(self, *ends: SavedSocket) -> None:
        """Sockets share an address only by being accepted there, so the end with the more common one is the server."""
        client, server = sorted(ends, key=lambda one: self._uses[one.address])
        with self._bound(client) as calling, self._bound(server) as listener, listener:
            listener.listen()
            calling.connect(client.remote or listener.getsockname())
            accepted = self._held.enter_context(listener.accept()[0])
            if not _is_peer(accepted, calling):
                raise _AddressTaken(server, "another process has connected to it")
        for saved, sock, peer in ((client, calling, accepted), (server, accepted, calling)):
            if saved.link:
                self._sockets[saved.link], self._peers[saved.link] = sock, peer

    @contextlib.contextmanager
    def _bound(self, saved: SavedSocket) -> Iterator[socket.socket]:
        """A new socket with the saved address.  A file that the job had deleted exists only in the context."""
        sock = self._held.enter_context(socket.socket(saved.family, saved.type))
        sock.settimeout(_TIMEOUT_S)
        if not saved.is_connection:  # some options decide which addresses it gets
            set_options(sock, saved.options)
        if saved.type == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(*RESET_AT_CLOSE)  # so that a failed attempt keeps no port
        if saved.file:
            self._new_paths.create_parents(saved.path)
        had_file = saved.file and _remove_stale_file(saved.path)
        try:
            with _in_directory_of(saved):
                if saved.is_bound:
                    sock.bind(saved.address)
                if saved.file and not had_file:
                    self._new_paths.add(saved.path)
                yield sock
        except OSError as error:
            if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):
                raise _AddressTaken(saved, str(error.strerror)) from None
            raise
        if saved.file and saved.file.is_deleted:
            os.unlink(saved.path)
        elif saved.file:
            os.chmod(saved.path, saved.file.mode)


def _closed_peer_of(saved: SavedSocket) -> SavedSocket:
    """A stand-in that sends the unread data, and is then closed."""
    address = b"" if isinstance(saved.address, bytes) else saved.remote or (saved.address[0], 0)
    return SavedSocket("", saved.family, saved.type, address, [], peer=saved.link)


def _in_directory_of(saved: SavedSocket) -> contextlib.AbstractContextManager[None]:
    return contextlib.chdir(saved.file.directory) if saved.file else contextlib.nullcontext()


def _remove_stale_file(path: str) -> bool:
    """Remove the file of a socket that nobody can be reached at any more.  Returns whether there was such a file."""
    with contextlib.suppress(FileNotFoundError):
        status = os.lstat(path)
        reachable = (one for one in unix_sockets().values() if one.type == socket.SOCK_DGRAM or not one.is_connected)
        files = {(os.path.basename(os.fsdecode(one.name)), one.file) for one in reachable}
        if stat.S_ISSOCK(status.st_mode) and (os.path.basename(path), status.st_ino & 0xFFFF_FFFF) not in files:
            os.unlink(path)
            return True
    return False


def _is_peer(accepted: socket.socket, calling: socket.socket) -> bool:
    if accepted.family == socket.AF_UNIX:
        return accepted.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED) == os.getpid()
    return normalize_address(accepted.getpeername()) == normalize_address(calling.getsockname())


def _is_closing(port: int) -> bool:
    """Whether only sockets that no process holds have this port."""
    with open_diag() as diag:
        inodes = {one.inode for one in inet_sockets(diag, connections=True) if port in (one.local[1], one.remote[1])}
    return bool(port) and inodes == {0}


def _refill(sock: socket.socket, peer: socket.socket, saved: SavedSocket) -> None:
    peer.settimeout(_TIMEOUT_S)
    if saved.family == socket.AF_UNIX:
        send_unread(peer, saved.unread, {})
    elif data := b"".join(saved.unread):
        # This enlarges the receive buffer beyond a user's limit for SO_RCVBUF, and leaves its tuning to the kernel.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, len(data))
        peer.sendall(data)
    if not saved.peer:
        set_options(peer, [])
        peer.close()


def _apply_settings(sock: socket.socket, saved: SavedSocket) -> None:
    set_options(sock, saved.options)
    if saved.shutdown & ENDS_SENDING:
        sock.shutdown(socket.SHUT_WR)
    if saved.shutdown & ENDS_RECEIVING:
        sock.shutdown(socket.SHUT_RD)
