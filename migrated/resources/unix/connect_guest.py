"""Emulates connect(2) of a unix socket on a host: home makes the real connection first, and a relay takes over.

So the call fails exactly if it fails at home.  Whenever home cannot connect as the process itself would, the
process is recalled.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
import random
import socket
from functools import partial
from typing import Final

from migrated.core import name_services
from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.linux.syscalls import open_on_mount
from migrated.probe.maps import own_id, read_status
from migrated.probe.sockets.sent_descriptors import read_memory
from migrated.probe.sockets.state import has_peer
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.guest_side import Guest
from migrated.resources.unix.messages import ConnectReply, ConnectRequest
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec

_ADDRESS_BYTES: Final = 110
_FAMILY: Final = int(socket.AF_UNIX).to_bytes(2, "little")


class GuestConnects(PendingSyscalls):
    """The connect(2) calls of one guest.

    `names` gives a connection the name of its peer.  A placed job has none, and reaches only the name services.
    """

    def __init__(self, guest: Guest, sockets: JailSockets, names: UnreachableNames | None) -> None:
        super().__init__()
        self._guest, self._sockets, self._names = guest, sockets, names
        self._asked: dict[int, tuple[socket.socket, asyncio.Future[int | None]]] = {}

    def take(self, listener: int, call: InterceptedCall, sock: socket.socket) -> None:
        """Answer the call, or hold it for a recall.  Owns `sock`, a copy of the caller's unix socket."""
        self._begin(listener, partial(self._answer, call, sock), "connect")

    def replied(self, reply: ConnectReply) -> None:
        """Act on home's answer at once, because the connection's data may follow it."""
        if reply.relay not in self._asked:
            return
        (sock, outcome), error = self._asked.pop(reply.relay), reply.error
        if error == 0:
            try:
                self._relay(reply.relay, sock, reply.name, reply.peer)
            except OSError:
                self._guest.post_output(Closed(relay=reply.relay))
                error = None
        outcome.set_result(error)

    async def _answer(self, call: InterceptedCall, sock: socket.socket, listener: int) -> None:
        with contextlib.suppress(ProcessGone):
            with sock:
                request = await asyncio.to_thread(self._request_for, call, sock.type)
                if request is None:
                    answer(listener, call, None)
                    return
                error = errno.EISCONN if has_peer(sock) else await self._ask(request, sock)
            if error is None:
                shown = os.fsdecode(request.name.rstrip(b"\0").replace(b"\0", b"@"))
                self._guest.recall(listener, call, Cause.NAMESPACE, f"reach the socket {shown}")
            else:
                answer(listener, call, error)

    def _request_for(self, call: InterceptedCall, kind: int) -> ConnectRequest | None:
        """None if the host's kernel fails the call as home's would.  Blocks.  Raises ProcessGone.

        A placed job is recalled even for a missing socket, unless that is a name service's: the client may start the
        server next, as an orphan that could not come home.
        """
        length = call.integer(2)
        address = read_memory(call.tid, call.words[1], length) if 0 < length <= _ADDRESS_BYTES else b""
        if address[:2] != _FAMILY or not (name := address[2:]) or len(address) < length:
            return None
        status = read_status(call.tid)
        is_root = status["Uid"].split()[1] == "0"
        request = ConnectRequest(random.randrange(FIRST_NEW, LAST_NEW), own_id(status, "NStgid"), is_root, kind, name)
        if name.startswith(b"\0"):
            return request
        request.name = name.partition(b"\0")[0]
        path = os.fsdecode(request.name)
        try:
            with contextlib.ExitStack() as held:
                held.callback(os.close, file := open_as_seen_by(call.tid, AT_FDCWD, path))
                request.inode = os.fstat(file).st_ino
            if not path.startswith("/"):
                request.name = os.path.join(os.readlink(b"/proc/%d/cwd" % call.tid), request.name)
        except FileNotFoundError, NotADirectoryError:
            is_missing = self._names is not None and not _leaves_mfs(call.tid, request.name)
            if is_missing or path.startswith(name_services.DIRECTORIES) or _is_name_service(request):
                return None
        except OSError:
            request.inode = 0  # only the process itself can tell, at home
        return request

    async def _ask(self, request: ConnectRequest, sock: socket.socket) -> int | None:
        """See `ConnectReply.error`.  Waits for home as long as the guest lives."""
        if self._names is None and not _is_name_service(request):
            return None
        outcome: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        self._asked[request.relay] = sock, outcome
        try:
            self._guest.post_output(request)
            return await asyncio.shield(outcome)
        finally:
            self._asked.pop(request.relay, None)

    def _relay(self, number: int, sock: socket.socket, name: bytes, peer: tuple[int, int]) -> None:
        """Connect `sock` to the shim, if possible so that getpeername(2) reports `name`.  Raises OSError."""
        forget_closed_clients(self._guest.relays.by_number, self._sockets, self._guest.post_output)
        with self._sockets.one(sock.type | socket.SOCK_NONBLOCK) as server, contextlib.ExitStack() as held:
            if self._names is not None:
                with contextlib.suppress(OSError):  # a socket of the body has this abstract name
                    self._names.give(server, name)
            if not server.getsockname():
                server.bind(b"")  # the kernel chooses an abstract name
            server.listen()
            if isinstance(address := server.getsockname(), str):
                held.callback(os.close, file := fcntl.ioctl(server, OPEN_FILE))
                address = f"/proc/self/fd/{file}"
            sock.connect(address)
            ours = server.accept()[0]
        link = f"socket:[{os.fstat(sock.fileno()).st_ino}]"
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=sock.type, peer=peer)
        self._guest.relays.by_number[number] = relay = GuestRelay(spec, -1, link, is_client=True)
        relay.connect(ours, self._sockets, self._guest.post_output)
        assert relay.source is not None
        relay.source.resume()


def _leaves_mfs(tid: int, path: bytes) -> bool:
    """Whether a path leads to a mount of the jail, such as /proc, which can lack names that home has."""
    try:
        with contextlib.ExitStack() as held:
            held.callback(os.close, root := os.open(f"/proc/{tid}/root", os.O_PATH | os.O_CLOEXEC))
            whole = os.path.join(os.readlink(b"/proc/%d/cwd" % tid), path)
            os.close(open_on_mount(root, whole, os.O_PATH | os.O_CLOEXEC))
    except OSError as error:
        return error.errno == errno.EXDEV
    return False


def _is_name_service(request: ConnectRequest) -> bool:
    return bool(name_services.LOOKUP_SOCKET.fullmatch(os.fsdecode(request.name)))


def forget_closed_clients(relays: dict[int, GuestRelay], sockets: JailSockets, post: Post) -> None:
    """Remove the relays of connections that the body has made and closed, and tell home.

    If the server has closed first, the relay has no end left that would notice.
    """
    ended = [one for one in relays.values() if one.is_client and one.source and (one.source.ended or one.source.fd < 0)]
    alive = {f"socket:[{inode}]" for inode in sockets.known()} if ended else set()
    for relay in ended:
        if relay.identity not in alive:
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            del relays[relay.spec.relay]
            post(Closed(relay=relay.spec.relay))
