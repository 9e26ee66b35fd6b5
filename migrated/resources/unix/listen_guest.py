"""Unix sockets at which a body away listens: its end of a call that home has accepted is made here.

Home sends nothing of a call before the body has accepted it, so that one which has to wait for that can still be made
again at another node.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import random
import socket
from concurrent.futures import ThreadPoolExecutor

from migrated.linux import syscalls
from migrated.linux.credentials import Credentials
from migrated.linux.poll import readable
from migrated.mfs.server.socket_files import DIRECTORY
from migrated.probe.unix_diag import OPEN_FILE
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.messages import Answered, Incoming, Listens
from migrated.resources.unix.unreachable_names import HiddenNames
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.timeouts import scaled

_BIND_S = scaled(10.0)
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.1


class GuestListeners:
    """Those of one guest; `relays`: all of its relays by number.  `is_at_home`: the files it sees are home's own."""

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
        self._calls: dict[int, asyncio.Task[None]] = {}
        self._waiting: dict[int, tuple[Incoming, socket.socket]] = {}

    async def make(self, spec: RelaySpec, backlog: int, hidden: HiddenNames) -> socket.socket:
        """The socket at which the body is to listen, where it did at home if that can be.  Raises OSError."""
        sock = self._sockets.one(spec.socket_type)
        file = -1
        if spec.name and spec.directory:
            file = await bind_at_home(sock, self._root, spec.directory, spec.name)
            if file < 0:  # it is called by way of home then, also by its family
                hidden.bind(sock, spec.name)
                file = fcntl.ioctl(sock, OPEN_FILE)
                os.chmod(f"/proc/self/fd/{file}", 0o666)  # home has checked the caller
        if file >= 0:
            self._files.append(file)
        else:
            sock.bind("" if spec.directory else spec.name)  # "": the kernel finds a name
        sock.listen(backlog)
        self._names[spec.relay] = f"/proc/self/fd/{file}" if file >= 0 else sock.getsockname()
        return sock

    def begins(self, pid: int, sock: socket.socket, backlog: int) -> None:
        """The body, in its process `pid`, is about to listen at `sock`, which it has bound.  Raises OSError."""
        link = f"socket:[{os.fstat(sock.fileno()).st_ino}]"
        name = os.fsencode(sock.getsockname())
        if sock.type != socket.SOCK_STREAM or not name or any(one.identity == link for one in self._relays.values()):
            return
        if self._is_at_home and not name.startswith(b"\0"):
            return  # everybody there can call it, until it goes on: see `GuestDoors.adopt_outer`
        number = random.randrange(FIRST_NEW, LAST_NEW)
        inode, directory = 0, ""
        self._names[number] = name
        if not name.startswith(b"\0"):
            self._files.append(file := fcntl.ioctl(sock, OPEN_FILE))
            inode, directory = os.fstat(file).st_ino, os.readlink(f"/proc/{pid}/cwd")
            self._names[number] = f"/proc/self/fd/{file}"
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=sock.type, listens=True)
        self._relays[number] = GuestRelay(spec, -1, link)
        self._post(Listens(relay=number, file=inode, backlog=backlog, directory=directory, name=name))

    def call(self, incoming: Incoming) -> None:
        """Somebody at home calls the body.  One that is waiting already is not called again."""
        if incoming.relay not in self._calls:
            self._calls[incoming.relay] = asyncio.create_task(self._call(incoming), name=f"call {incoming.relay}")

    def look(self) -> None:
        """Tell home which calls the body has accepted."""
        for incoming, sock in list(self._waiting.values()):
            peer = self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)
            if peer or readable([sock], 0):  # it may have answered and hung up already
                del self._waiting[incoming.relay]
                link = f"socket:[{peer}]" if peer else ""
                spec = RelaySpec(incoming.relay, link, "unix", inward=True, outward=True, socket_type=sock.type)
                spec.peer = incoming.peer
                self._relays[incoming.relay] = relay = GuestRelay(spec, -1, link)
                relay.connect(sock, self._sockets, self._post)
                self._post(Answered(relay=incoming.relay))
                assert relay.source is not None
                relay.source.resume()

    def tend(self) -> None:
        """Tell home where the body has ceased to listen."""
        known = {f"socket:[{inode}]" for inode in self._sockets.known()} if self._names else set()
        for number in [one for one in self._names if self._relays[one].identity not in known]:
            del self._names[number]
            self._post(Closed(relay=number))

    def close(self) -> None:
        """Drop the calls that nobody has accepted."""
        for task in self._calls.values():
            task.cancel()
        for _, sock in self._waiting.values():
            sock.close()
        while self._files:
            os.close(self._files.pop())

    async def _call(self, incoming: Incoming) -> None:
        pause_s = _FIRST_PAUSE_S
        while incoming.relay not in self._waiting:
            try:
                self._waiting[incoming.relay] = incoming, self._connected(incoming)
            except BlockingIOError:  # too many wait already
                await asyncio.sleep(_LONGEST_PAUSE_S)
            except (OSError, KeyError):  # it listens no more
                self._post(Closed(relay=incoming.relay))
                return
        while incoming.relay in self._waiting:
            self.look()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _connected(self, incoming: Incoming) -> socket.socket:
        kind = self._relays[incoming.listener].spec.socket_type
        return self._sockets.calling(kind, self._names[incoming.listener], Credentials(*incoming.peer))


async def bind_at_home(sock: socket.socket, root: str, directory: str, name: bytes) -> int:
    """Bind `sock` to the file of home that has this name (see `migrated.mfs.server.socket_files`).  `root`: where home's directories
    are found for that.

    Returns a descriptor of that file; -1 when it cannot be, as where /dev/shm or /usr is this node's own.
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
