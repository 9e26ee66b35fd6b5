"""Unix sockets at home that the body may call while it is away: the home side.

The file server says which it has found, the guest's shim makes a door for each, and a call through a door is made here
for real, with the rights of the process's user.  What becomes of the connection is the business of its relay.  Where
the body begins to listen, home listens for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.poll import readable
from migrated.mfs.server.socket_files import ANSWER, BOUND, RENAMED, REQUEST
from migrated.relay.ends import Post
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, EndOfInput
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import Answered, Called, Claim, Claimed, Door, DoorMade, Listens, Renamed
from omprotocol.timeouts import scaled

DOORS_MAX = 1000
_WAIT_S = scaled(5.0)
"""For a door; a body that is being stopped cannot be held up for longer."""
_BUSY_S = 0.01


class HomeDoors:
    """Those of one residence.  `channel`, which is owned, leads to its file server, `post` to the guest's shim.

    Behind its deputy a body has no file server, and only its abstract names are dealt with here.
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
        self._early: list[Called | Listens | Claim] = []
        self._user = Credentials(0, 0)
        self._sockets = HomeSockets(HomeRelays(), (0, 0, 0))
        self._loop = asyncio.get_running_loop()
        if channel is not None:
            channel.setblocking(False)
            self._loop.add_reader(channel.fileno(), self._asked)

    def expect(self) -> None:
        """The body is about to run.  Whoever has found a socket before that only restores it, and needs no door."""
        self._is_awaited = True

    def open(self, sockets: HomeSockets, user: Credentials) -> None:
        """The body runs: ask for doors, and connect whom it calls."""
        self._sockets, self._user = sockets, user
        if not self._is_open:
            self._is_open = True
            for number in self._waiting:
                self._post(Door(number=number, type=self._kinds[number]))
            early, self._early = self._early, []
            for message in early:
                self.handle(message)

    def handle(self, message: DoorMade | Called | Listens | Claim) -> None:
        """Take a word of the guest."""
        if isinstance(message, DoorMade):
            self._made(message.number, message.type)
        elif not self._is_open:
            self._early.append(message)  # the body runs, which is not known here yet
        elif isinstance(message, Listens):
            try:
                self._listen(message)
            except OSError:  # somebody here has that name: the body is called by its family only
                self._post(Broken(relay=message.relay))
        elif isinstance(message, Claim):
            self._claim(message.name)
        elif message.door in self._files:
            self._call(message)

    def close(self) -> None:
        """Let nobody call any more."""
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

    def _asked(self) -> None:
        assert self._channel is not None
        try:
            request, files, _, _ = socket.recv_fds(self._channel, REQUEST.size, 1)
        except BlockingIOError:
            return  # `_listen` has taken it
        except OSError:
            request, files = b"", []
        if not request:
            self.close()
            return
        number, kind = REQUEST.unpack(request)
        if kind == BOUND:
            self._bound[number] = socket.socket(fileno=files[0])
            if len(self._bound) > DOORS_MAX:
                self._bound.pop(next(iter(self._bound))).close()
            return
        if kind == RENAMED:
            self._post(Renamed(path=os.readlink(b"/proc/self/fd/%d" % files[0])))
            os.close(files[0])
            return
        if not self._is_awaited:
            os.close(files[0])
            self._channel.send(ANSWER.pack(number, 0))
            return
        if number not in self._files and len(self._files) >= DOORS_MAX:
            kind = 0
        if number in self._files:
            os.close(self._files[number])
        (self._files[number],) = files
        self._kinds[number] = kind
        self._waiting[number] = self._loop.call_later(_WAIT_S, self._made, number, 0)
        if self._is_open:
            self._post(Door(number=number, type=kind))

    def _listen(self, message: Listens) -> None:
        if message.file:
            while message.file not in self._bound and self._channel is not None and readable([self._channel], 0):
                self._asked()  # the file server has said it before
            sock = self._bound.pop(message.file, None)
            if sock is None:
                raise OSError("it has been bound to no file of home")
        else:
            sock = self._claimed.pop(message.name, None) or self._named(message.name, message.type)
        if sock.type != socket.SOCK_DGRAM:
            sock.listen(message.backlog)
        self._sockets.add(message.relay, sock, (message.directory, message.name))

    def _claim(self, name: bytes) -> None:
        error = 0
        if name not in self._claimed and len(self._claimed) < DOORS_MAX:
            try:
                self._claimed[name] = self._named(name, socket.SOCK_DGRAM)
            except OSError as failure:
                error = failure.errno or errno.EINVAL
        self._post(Claimed(name=name, error=error))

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
        with contextlib.suppress(OSError):  # the file server has ended, and somebody else sees that
            self._channel.send(ANSWER.pack(number, kind))

    def _call(self, message: Called) -> None:
        file, relay = self._files.get(message.door, -1), message.relay
        if file < 0:
            return
        kind = self._kinds[message.door]
        try:
            with acting_as(self._user):
                if self._sockets.connect(relay, f"/proc/self/fd/{file}"):
                    return
                sock = socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK)
                try:
                    sock.connect(f"/proc/self/fd/{file}")
                except OSError as error:
                    # Who hears one socket only may still hear one of the body's.
                    if error.errno != errno.EPERM or not message.with_sender:
                        sock.close()
                        raise
        except BlockingIOError:  # so many call there that one has to wait
            self._loop.call_later(_BUSY_S, self._call, message)
        except OSError:
            self._post(EndOfInput(relay=relay))
            self._post(Broken(relay=relay))
        else:
            self._sockets.add(relay, sock, address=os.dup(file) if message.with_sender else b"")
            self._post(Answered(relay=relay))
