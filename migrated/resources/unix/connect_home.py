"""Home's side of connections from the body to unix sockets at home.

The file server reports each socket file that the body looks up, and the guest shim creates a proxy for it.  When the
body connects to a proxy, home connects to the real socket with the user's credentials, and a relay takes over. When the
body starts to listen, home listens on its behalf.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import Mapping

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.poll import readable
from migrated.mfs.server.socket_files import ANSWER, BOUND, PATH_BYTES, REMOVED, RENAMED, REQUEST
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.relay.ends import Post
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, EndOfInput
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import (
    BindReply,
    BindRequest,
    ConnectionAccepted,
    CreateProxy,
    DirectoryRenamed,
    Listening,
    ProxyConnected,
    ProxyCreated,
)
from omprotocol.timeouts import scaled

PROXIES_MAX = 1000
_WAIT_S = scaled(5.0)
"""How long to wait for a proxy.  A body that is being frozen cannot be held up for longer."""
_BUSY_S = 0.01


class HomeProxies:
    """The proxies of one session.  Owns `channel`, which leads to the file server; `post` sends to the guest shim.

    A local guest has no file server, and only its abstract names are handled here.
    """

    def __init__(self, channel: socket.socket | None, post: Post) -> None:
        self._channel = channel
        self._files: dict[int, int] = {}
        self._bound: dict[int, socket.socket] = {}
        self._kinds: dict[int, int] = {}
        self._waiting: dict[int, asyncio.TimerHandle] = {}
        self._post = post
        self._is_awaited = self._is_open = False
        self._claimed: dict[bytes, socket.socket] = {}
        self._early: list[ProxyConnected | Listening | BindRequest] = []
        self._renamed: list[bytes] = []
        self._user = Credentials(0, 0)
        self._sockets = HomeSockets(HomeRelays(), (0, 0, 0))
        self._loop = asyncio.get_running_loop()
        if channel is not None:
            channel.setblocking(False)
            self._loop.add_reader(channel.fileno(), self._read_request)

    @property
    def bound(self) -> Mapping[int, socket.socket]:
        """Home's sockets for those that the body has bound to a path and does not listen on, by their files' inodes."""
        while self._channel is not None and readable([self._channel], 0):
            self._read_request()  # the file server has sent each before the body's bind(2) returned
        return self._bound

    def expect(self) -> None:
        """Create proxies for sockets looked up from now on.  Earlier lookups come from the restore, and need none."""
        self._is_awaited = True

    def open(self, sockets: HomeSockets, user: Credentials) -> None:
        """The body runs: request the pending proxies, and handle the messages that arrived early."""
        self._sockets, self._user = sockets, user
        if not self._is_open:
            self._is_open = True
            for number in self._waiting:
                self._request_proxy(number)
            while self._renamed:
                self._tell_renamed(self._renamed.pop(0))
            early, self._early = self._early, []
            for message in early:
                self.handle(message)

    def handle(self, message: ProxyCreated | ProxyConnected | Listening | BindRequest) -> None:
        """Act on a message from the host."""
        if isinstance(message, ProxyCreated):
            self._made(message.number, message.type)
        elif not self._is_open:
            self._early.append(message)  # the body runs, but `open` has not been called yet
        elif isinstance(message, Listening):
            try:
                self._listen(message)
            except OSError:  # the name is in use at home: only the tree itself can connect
                self._post(Broken(relay=message.relay))
        elif isinstance(message, BindRequest):
            self._claim(message.name, message.type)
        elif message.proxy in self._files:
            self._connect(message)

    def close(self) -> None:
        """Close the channel and all sockets that are not relayed yet."""
        if self._channel is not None:
            self._loop.remove_reader(self._channel.fileno())
            self._channel.close()
            self._channel = None
        for timer in self._waiting.values():
            timer.cancel()
        for file in self._files.values():
            os.close(file)
        for sock in (*self._bound.values(), *self._claimed.values()):
            sock.close()
        self._bound.clear()
        self._claimed.clear()
        self._waiting.clear()
        self._files.clear()

    def _tell_renamed(self, path: bytes) -> None:
        """Not before the body runs: until then the guest shim takes any message for the end of the move."""
        if self._is_open:
            self._post(DirectoryRenamed(path=path))
        else:
            self._renamed.append(path)

    def _read_request(self) -> None:
        assert self._channel is not None
        try:
            request, files, _, _ = socket.recv_fds(self._channel, REQUEST.size + PATH_BYTES, 1)
        except BlockingIOError:
            return  # `_listen` has taken it
        except OSError:
            request, files = b"", []
        if not request:
            self.close()
            return
        number, kind = REQUEST.unpack_from(request)
        if kind == BOUND:
            self._bound[number] = socket.socket(fileno=files[0])
            if len(self._bound) > PROXIES_MAX:
                self._bound.pop(next(iter(self._bound))).close()
            return
        if kind == REMOVED:
            self._tell_renamed(request[REQUEST.size :])
            return
        if kind == RENAMED:
            self._tell_renamed(os.readlink(b"/proc/self/fd/%d" % files[0]))
            os.close(files[0])
            return
        if not self._is_awaited:
            os.close(files[0])
            self._channel.send(ANSWER.pack(number, 0))
            return
        if number not in self._files and len(self._files) >= PROXIES_MAX:
            kind = 0
        if number in self._files:
            os.close(self._files[number])
        (self._files[number],) = files
        self._kinds[number] = kind
        self._waiting[number] = self._loop.call_later(_WAIT_S, self._made, number, 0)
        if self._is_open:
            self._request_proxy(number)

    def _request_proxy(self, number: int) -> None:
        kind = self._kinds[number]
        self._post(CreateProxy(number, kind, *(_place_of(self._files[number]) if kind else ("", b""))))

    def _listen(self, message: Listening) -> None:
        if message.file:
            if message.file not in self.bound:
                raise OSError("it has been bound to no file of home")
            sock = self._bound.pop(message.file)
        else:
            claimed = self._claimed.pop(message.name, None)
            sock = claimed or self._named(message.name, message.type)
        if sock.type != socket.SOCK_DGRAM:
            sock.listen(message.backlog)
        self._sockets.add(message.relay, sock, (message.directory, message.name))

    def _claim(self, name: bytes, kind: int) -> None:
        error = 0
        try:
            if kind == socket.SOCK_DGRAM:
                if name not in self._claimed and len(self._claimed) < PROXIES_MAX:
                    self._claimed[name] = self._named(name, kind)
            elif not self._sockets.has_name(name):  # the host's kernel knows whether the body still has it
                self._named(name, kind).close()
        except OSError as failure:
            error = failure.errno or errno.EINVAL
        self._post(BindReply(name=name, error=error))

    def _named(self, name: bytes, kind: int) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX, kind)
        try:
            with acting_as(self._user):
                sock.bind(name)
        except OSError:
            sock.close()
            raise
        return sock

    def _made(self, number: int, kind: int) -> None:
        timer = self._waiting.pop(number, None)
        if timer is None or self._channel is None:
            return
        timer.cancel()
        if not kind:
            os.close(self._files.pop(number))
        with contextlib.suppress(OSError):  # the file server has ended, which is handled elsewhere
            self._channel.send(ANSWER.pack(number, kind))

    def _connect(self, message: ProxyConnected) -> None:
        file, relay = self._files.get(message.proxy, -1), message.relay
        if file < 0:
            return
        kind = self._kinds[message.proxy]
        try:
            with acting_as(self._user):
                if self._sockets.connect(relay, f"/proc/self/fd/{file}"):
                    return
                sock = socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK)
                try:
                    sock.connect(f"/proc/self/fd/{file}")
                except OSError as error:
                    # A connected datagram socket may still accept one of the body's sockets as the sender.
                    if error.errno != errno.EPERM or not message.with_sender:
                        sock.close()
                        raise
        except BlockingIOError:  # the listener's backlog is full
            self._loop.call_later(_BUSY_S, self._connect, message)
        except OSError:
            self._post(EndOfInput(relay=relay))
            self._post(Broken(relay=relay))
        else:
            self._sockets.add(relay, sock, address=os.dup(file) if message.with_sender else b"")
            self._post(ConnectionAccepted(relay=relay))


def _place_of(file: int) -> tuple[str, bytes]:
    """The directory and name by which a socket was bound to this file; ("", b"") if they no longer lead to it."""
    with contextlib.suppress(OSError):
        status, path = os.fstat(file), os.readlink(b"/proc/self/fd/%d" % file)
        for name in {one.name for one in unix_sockets().values() if one.file == status.st_ino & 0xFFFF_FFFF}:
            directory = b"/" if name.startswith(b"/") else path.removesuffix(os.path.normpath(name))
            if os.path.samestat(status, os.lstat(os.path.join(directory, name))):
                return os.fsdecode(directory), name
    return "", b""
