"""Unix sockets at home that the body may call while it is away: the guest's side.

A door is a socket of ours, bound to the inode that the body finds under the path of the true one.  A connection made
through it becomes a relay.  Datagrams sent through a door are one relay for all who send them, and tell their senders'
names; only when the body goes on does each socket that is connected with a door get its own.

The kernel of this node finds no abstract name of home.  Who has one, and sends to the body, gets a door of that name.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from migrated.mfs.server.socket_files import DIRECTORY
from migrated.probe.fds import read_descriptors
from migrated.relay.datagram_ends import AddressedSource
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_ends import refuse_descriptors, room_to_send
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.local_connection import OuterSocket
from migrated.resources.unix.messages import Called, CalledByName, Door, DoorMade, Found
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec

_BACKLOG = 128
_NAMES_MAX = 256

Key = int | bytes
"""Of a door: its number, or the abstract name for which it stands."""


class GuestDoors:
    """Those of one guest; `jail_pid`: a process that has the body's root, `relays`: all of its relays by number."""

    def __init__(
        self, jail_pid: int, sockets: JailSockets, relays: dict[int, GuestRelay], post: Post, *, is_at_home: bool
    ) -> None:
        self._root = f"/proc/{jail_pid}/root"
        self._sockets = sockets
        self._relays = relays
        self._post = post
        self._is_at_home = is_at_home
        self._doors: dict[Key, socket.socket] = {}
        self._datagrams: dict[Key, int] = {}
        self._outer: dict[int, OuterSocket] = {}
        self._tasks: set[asyncio.Task[object]] = set()
        self._loop = asyncio.get_running_loop()

    def make(self, door: Door) -> None:
        """Have a door as home wants it, soon."""
        self._begin(self._make(door), f"door {door.number}")

    def find(self, path: bytes) -> None:
        """Have the kernel see a directory under its new name: of one that it knows it takes back the old name then."""
        self._begin(asyncio.to_thread(os.path.exists, self._root.encode() + path), "renamed directory")

    def look(self) -> None:
        """Take up whom the (stopped) body has called."""
        for number, sock in self._doors.items():
            while sock.type != socket.SOCK_DGRAM and self._called(number, sock):
                pass

    def adopt_senders(self, named: Mapping[int, int]) -> None:
        """Give a relay to each datagram socket that the (stopped) body has connected with a door.  `named`: those that
        had one and were connected since, by relay, with the inodes of their peers.  Raises OSError.
        """
        if named and self._is_at_home:
            raise OSError("it has connected a datagram socket that has a name")
        doors = {os.fstat(sock.fileno()).st_ino: number for number, sock in self._doors.items()}
        relayed = {relay.identity for relay in self._relays.values()}
        for found in self._sockets.known().values() if doors else ():
            link = f"socket:[{found.inode}]"
            if found.type == socket.SOCK_DGRAM and found.peer in doors and link not in relayed:
                self._tell(doors[found.peer], self._new_relay(found.type, link).spec.relay)
        for relay, peer in named.items():
            if peer in doors:
                self._tell(doors[peer], relay)

    def named(self, name: bytes) -> socket.socket | None:
        """The door of this abstract name; None when somebody here has that himself."""
        if name not in self._doors:
            sock = self._sockets.one(socket.SOCK_DGRAM)
            try:
                room_to_send(sock)
                sock.bind(name)
            except OSError:
                sock.close()
                return None
            self._doors[name] = sock
            self._watch(name, sock)
            names = [key for key in self._doors if isinstance(key, bytes)]
            if len(names) > _NAMES_MAX:
                self._drop(names[0])
        return self._doors[name]

    def give_up(self, name: bytes) -> None:
        """Nobody at home has this abstract name any more."""
        self._drop(name)

    def adopt_outer(self, family: list[int]) -> None:
        """Give a relay to each socket that the (stopped) body, being at home, has connected or listens with there."""
        held = {
            entry.inode: (pid, entry) for pid in family for entry in read_descriptors(pid) if entry.kind == "socket"
        }
        relayed = {relay.identity for relay in self._relays.values()}
        for inode, found in self._sockets.known().items() if held and self._is_at_home else ():
            is_named = found.type == socket.SOCK_DGRAM and bool(found.name) and not found.is_connected
            is_outer = found.listens or is_named or (found.is_connected and found.peer not in held)
            if inode in held and is_outer and held[inode][1].target not in relayed:
                pid, entry = held[inode]
                outer = OuterSocket.take(pid, entry.fd)
                if outer is not None:
                    relay = self._new_relay(found.type, entry.target)
                    self._outer[relay.spec.relay] = outer
                    self._post(Found(relay=relay.spec.relay, pid=os.getpid(), fd=outer.copy.fileno()))

    def forget_outer(self) -> None:
        """The body goes on here, with what it has connected itself."""
        for number, outer in self._outer.items():
            del self._relays[number]
            outer.give_back()
        self._outer.clear()

    def close(self) -> None:
        """Drop them all."""
        for outer in self._outer.values():
            outer.close()
        for task in self._tasks:
            task.cancel()
        for sock in self._doors.values():
            self._loop.remove_reader(sock.fileno())
            sock.close()
        self._doors.clear()

    def _begin(self, work: Coroutine[Any, Any, object], name: str) -> None:
        task = self._loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _make(self, door: Door) -> None:
        self._drop(door.number)
        kind = door.type
        if kind:
            try:
                self._doors[door.number] = sock = await asyncio.to_thread(self._bound, door.number, kind)
            except OSError:
                kind = 0  # the body is told that nobody is there
            else:
                self._watch(door.number, sock)
        self._post(DoorMade(number=door.number, type=kind))

    def _bound(self, number: int, kind: int) -> socket.socket:
        """Asks home for files, and so may block."""
        sock = self._sockets.one(kind)
        try:
            directory = os.open(f"{self._root}/{DIRECTORY.decode()}", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                sock.bind(f"/proc/self/fd/{directory}/{number}")
            finally:
                os.close(directory)
            if kind != socket.SOCK_DGRAM:
                sock.listen(_BACKLOG)
        except OSError:
            sock.close()
            raise
        return sock

    def _watch(self, key: Key, sock: socket.socket) -> None:
        refuse_descriptors(sock)
        if sock.type != socket.SOCK_DGRAM:
            sock.setblocking(False)
            self._loop.add_reader(sock.fileno(), self._called, key, sock)
            return
        relay = self._new_relay(sock.type, "")
        number = self._datagrams[key] = relay.spec.relay
        relay.source = _DoorSource(number, sock.dup(), self._post, lambda: self._drop(key))
        self._tell(key, number, with_sender=True)

    def _tell(self, key: Key, relay: int, *, with_sender: bool = False) -> None:
        """Home is to connect the new relay with whom the door stands for."""
        if isinstance(key, bytes):
            self._post(CalledByName(name=key, relay=relay, with_sender=with_sender))
        else:
            self._post(Called(door=key, relay=relay, with_sender=with_sender))

    def _called(self, key: Key, door: socket.socket) -> bool:
        try:
            sock, _ = door.accept()
        except BlockingIOError:
            return False
        peer = self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)
        relay = self._new_relay(sock.type, f"socket:[{peer}]" if peer else "")
        relay.connect(sock, self._sockets, self._post)
        self._tell(key, relay.spec.relay)
        return True

    def _new_relay(self, kind: int, link: str) -> GuestRelay:
        number = random.randrange(FIRST_NEW, LAST_NEW)
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=kind)
        self._relays[number] = relay = GuestRelay(spec, -1, link)
        return relay

    def _drop(self, key: Key) -> None:
        sock = self._doors.pop(key, None)
        if sock is None:
            return
        if key in self._datagrams:
            relay = self._relays.pop(self._datagrams.pop(key))
            assert relay.source is not None
            relay.source.drain()
            relay.source.close()
            self._post(Closed(relay=relay.spec.relay))
        else:
            self._loop.remove_reader(sock.fileno())
        sock.close()


class _DoorSource(AddressedSource):
    """Reads what is sent through a door.  `drop`: called when nobody is there any more, which whoever sends is to hear
    from the kernel.
    """

    def __init__(self, relay: int, sock: socket.socket, post: Post, drop: Callable[[], None]) -> None:
        self._drop = drop
        super().__init__(relay, sock, post, lambda: False, paused=True)

    def hang_up(self) -> None:
        """Have no door there."""
        self._drop()
