"""The body's listening unix sockets on the host: each connection that home accepts is repeated here.

Home relays no data of a connection until the body has accepted it, so a pending connection can still be repeated on
another host after a move.

A connection of the tree to its own listener can be read only by accepting it.  For a return it is relayed through home,
or, if it holds descriptors, which no relay carries, recreated there like an internal pair.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import random
import socket
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from migrated.linux import syscalls
from migrated.linux.credentials import Credentials
from migrated.linux.poll import readable
from migrated.linux.procfs import fdinfo_field
from migrated.mfs.server.socket_files import DIRECTORY
from migrated.probe.fds import Descriptor
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.home_end import peer_of
from migrated.relay.messages import Closed
from migrated.relay.socket_pairs import JailSockets, copy_body_descriptor
from migrated.resources.unix.messages import ConnectionAccepted, IncomingUnixConnection, Listening, OwnListenerConnected
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.resources.unix.unread_return import join
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.timeouts import scaled

_BIND_S = scaled(10.0)
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.1


class GuestListeners:
    """The listeners of one guest.  `relays`: all its relays, by number.  `is_at_home`: it is a local guest."""

    def __init__(
        self, jail_pid: int, sockets: JailSockets, relays: dict[int, GuestRelay], post: Post, *, is_at_home: bool
    ) -> None:
        self._sockets = sockets
        self._relays = relays
        self._post = post
        self._is_at_home = is_at_home
        self._root = f"/proc/{jail_pid}/root/{DIRECTORY.decode()}"
        self._files: list[int] = []
        self._names: dict[int, str | bytes] = {}
        self._connections: dict[int, asyncio.Task[None]] = {}
        self._waiting: dict[int, tuple[IncomingUnixConnection, socket.socket]] = {}
        self.taken: dict[socket.socket, int] = {}
        """The tree's own connections that only the shim has accepted, each with the relay of its listener."""
        self._placeholders: dict[socket.socket, socket.socket] = {}
        """For each of them, the shim's connection that has its place in the listener's queue."""
        self._joins: set[asyncio.Task[None]] = set()

    async def make(self, spec: RelaySpec, backlog: int, hidden: UnreachableNames) -> socket.socket:
        """Create the body's listening socket, at the same path as at home if possible.  Raises OSError."""
        sock = self._sockets.one(spec.socket_type)
        file = -1
        if spec.name and spec.directory:
            file = await bind_at_home(sock, self._root, spec.directory, spec.name)
            if file < 0:  # then all clients, even in the tree, connect through home
                hidden.bind(sock, spec.name)
                file = fcntl.ioctl(sock, OPEN_FILE)
                os.chmod(f"/proc/self/fd/{file}", 0o666)  # home has checked the client's permissions
        if file >= 0:
            self._files.append(file)
        else:
            sock.bind("" if spec.directory else spec.name)  # "": autobind
        sock.listen(backlog)
        self._names[spec.relay] = f"/proc/self/fd/{file}" if file >= 0 else sock.getsockname()
        return sock

    def register(self, pid: int, sock: socket.socket, backlog: int) -> None:
        """Process `pid` is about to listen on `sock`: have home listen too.  Raises OSError."""
        link = f"socket:[{os.fstat(sock.fileno()).st_ino}]"
        name = os.fsencode(sock.getsockname())
        if sock.type != socket.SOCK_STREAM or not name or any(one.identity == link for one in self._relays.values()):
            return
        if self._is_at_home and not name.startswith(b"\0"):
            return  # reachable at home without a relay; for a move, see `GuestProxies.adopt_external`
        number = random.randrange(FIRST_NEW, LAST_NEW)
        inode, directory = 0, ""
        self._names[number] = name
        if not name.startswith(b"\0"):
            self._files.append(file := fcntl.ioctl(sock, OPEN_FILE))
            inode, directory = os.fstat(file).st_ino, os.readlink(f"/proc/{pid}/cwd")
            self._names[number] = f"/proc/self/fd/{file}"
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=sock.type, listens=True)
        self._relays[number] = GuestRelay(spec, -1, link)
        self._post(Listening(relay=number, file=inode, backlog=backlog, directory=directory, name=name))

    def call(self, incoming: IncomingUnixConnection, hidden: UnreachableNames) -> None:
        """Connect to the body's listener for a client at home.  A repeated announcement is ignored."""
        if incoming.relay not in self._connections:
            self._connections[incoming.relay] = asyncio.create_task(
                self._connect(incoming, hidden), name=f"call {incoming.relay}"
            )

    def collect_connections(self) -> None:
        """Start a relay for each connection that the body has accepted, and tell home."""
        for sock, placeholder in list(self._placeholders.items()):
            if self._sockets.peer_of(os.fstat(placeholder.fileno()).st_ino) or readable([placeholder], 0):
                del self.taken[sock], self._placeholders[sock]
                self._start(join(sock, placeholder, Credentials(*peer_of(sock.fileno()))))
        for incoming, sock in list(self._waiting.values()):
            peer = self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)
            if peer or readable([sock], 0):  # the body may already have replied and closed
                del self._waiting[incoming.relay]
                link = f"socket:[{peer}]" if peer else ""
                spec = RelaySpec(incoming.relay, link, "unix", inward=True, outward=True, socket_type=sock.type)
                spec.peer = incoming.peer
                self._relays[incoming.relay] = relay = GuestRelay(spec, -1, link)
                relay.connect(sock, self._sockets, self._post)
                self._post(ConnectionAccepted(relay=incoming.relay))
                assert relay.source is not None
                relay.source.resume()

    def requeue_taken(self) -> None:
        """The body stays: connect to the listeners in place of the connections that the shim has taken."""
        for sock in [one for one in self.taken if one not in self._placeholders]:
            name, client = self._names.get(self.taken[sock], b""), Credentials(*peer_of(sock.fileno()))
            try:
                self._placeholders[sock] = self._sockets.connect_as(sock.type, name, client)
            except OSError:  # the listener is closed
                del self.taken[sock]
                sock.close()
            else:
                self._start(self._watch(sock))

    async def _watch(self, sock: socket.socket) -> None:
        while sock in self._placeholders:
            await asyncio.sleep(_LONGEST_PAUSE_S)
            self.collect_connections()

    def _start(self, work: Coroutine[None, None, None]) -> None:
        self._joins.add(task := asyncio.create_task(work, name="own connection"))
        task.add_done_callback(self._joins.discard)

    def reroute_own_connections(self, pids: list[int], *, may_take: bool) -> bool:
        """Relay through home what the stopped tree has sent to its own listeners and not accepted.  False if nothing.

        `may_take`: do so even if descriptors wait, and add those connections to `taken`.  Raises OSError.
        """
        self.collect_connections()
        backlogs = {f"socket:[{one.inode}]": one.waiting for one in self._sockets.known().values() if one.listens}
        has_rerouted = False
        for number in self._names:
            link = self._relays[number].identity
            ours = [relay for relay, (incoming, _) in self._waiting.items() if incoming.listener == number]
            if backlogs.get(link, 0) <= len(ours):
                continue
            if (fd := copy_body_descriptor(partial(_has_link, link), pids)) is not None:
                with socket.socket(fileno=fd) as listener:
                    if may_take or not _has_descriptors(listener):
                        has_rerouted |= self._reroute(number, listener, ours)
        return has_rerouted

    def _reroute(self, number: int, listener: socket.socket, ours: list[int]) -> bool:
        """`ours`: the connections from home in the same queue.  They are dropped; home announces them again."""
        has_rerouted = False
        with contextlib.ExitStack() as dropped:
            for relay in ours:
                self._connections.pop(relay).cancel()
            callers = [self._waiting.pop(one)[1] for one in ours]
            callers += [self._placeholders.pop(one) for one in list(self._placeholders) if self.taken[one] == number]
            ends = {os.fstat(dropped.enter_context(one).fileno()).st_ino for one in callers}
            while readable([listener], 0):
                sock, _ = listener.accept()
                if (peer := self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)) in ends:
                    sock.close()
                    continue
                if _has_descriptors(sock):
                    self.taken[sock] = number
                    continue
                new, link = random.randrange(FIRST_NEW, LAST_NEW), f"socket:[{peer}]" if peer else ""
                spec = RelaySpec(new, link, "unix", inward=True, outward=True, socket_type=sock.type)
                self._relays[new] = GuestRelay(spec, -1, link)
                self._relays[new].connect(sock, self._sockets, self._post)
                self._post(OwnListenerConnected(relay=new, listener=number))
                has_rerouted = True
        return has_rerouted

    def report_closed(self) -> None:
        """Tell home which listeners the body has closed."""
        known = {f"socket:[{inode}]" for inode in self._sockets.known()} if self._names else set()
        for number in [one for one in self._names if self._relays[one].identity not in known]:
            del self._names[number]
            self._post(Closed(relay=number))

    def close(self) -> None:
        """Drop the connections that the body has not accepted."""
        for task in (*self._connections.values(), *self._joins):
            task.cancel()
        for sock in (*(one for _, one in self._waiting.values()), *self.taken, *self._placeholders.values()):
            sock.close()
        while self._files:
            os.close(self._files.pop())

    async def _connect(self, incoming: IncomingUnixConnection, hidden: UnreachableNames) -> None:
        pause_s = _FIRST_PAUSE_S
        while incoming.relay not in self._waiting:
            try:
                self._waiting[incoming.relay] = incoming, self._connected(incoming, hidden)
            except BlockingIOError:  # the backlog is full
                await asyncio.sleep(_LONGEST_PAUSE_S)
            except (OSError, KeyError):  # the listener is closed
                self._post(Closed(relay=incoming.relay))
                return
        while incoming.relay in self._waiting:
            self.collect_connections()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _connected(self, incoming: IncomingUnixConnection, hidden: UnreachableNames) -> socket.socket:
        def bind(sock: socket.socket) -> None:
            with contextlib.suppress(OSError):  # a socket on the host has the same abstract name
                hidden.give(sock, incoming.name)

        kind = self._relays[incoming.listener].spec.socket_type
        return self._sockets.connect_as(kind, self._names[incoming.listener], Credentials(*incoming.peer), bind)


def _has_descriptors(sock: socket.socket) -> bool:
    """For a listener, the kernel counts those in the connections that wait."""
    return bool(int(fdinfo_field("self", sock.fileno(), "scm_fds") or 0))


def _has_link(link: str, entry: Descriptor) -> bool:
    return entry.target == link


async def bind_at_home(sock: socket.socket, root: str, directory: str, name: bytes) -> int:
    """Bind `sock` to home's socket file of this name (see `migrated.mfs.server.socket_files`).

    `root`: where home's directories appear for this purpose.  Returns a descriptor of the file, or -1 if it cannot be
    bound, as when /dev/shm or /usr is the host's own.
    """

    def bind() -> None:
        syscalls.unshare(syscalls.CLONE_FS)
        os.chroot(root)
        os.chdir(directory)
        sock.bind(name)

    # A thread of its own, as the root directory stays changed.
    thread = ThreadPoolExecutor(1, "bind")
    try:
        async with asyncio.timeout(_BIND_S):
            await asyncio.get_running_loop().run_in_executor(thread, bind)
        return fcntl.ioctl(sock, OPEN_FILE)
    except (OSError, TimeoutError):
        return -1
    finally:
        thread.shutdown(wait=False)
