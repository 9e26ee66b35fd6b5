"""The client's connection to the shim of a jail whose /mfs it serves: see jail/cluster_mounts.py."""

import asyncio
import contextlib
import errno
import os
import socket
from pathlib import Path
from typing import Final

import msgspec

from migrated.jail.cluster_mounts import ANSWER, CHANGE, JailUser, clients_socket
from migrated.linux.poll import until_readable
from omprotocol.timeouts import scaled

_USER_BYTES: Final = 1 << 16
_HOLD_S: Final = scaled(60.0)
"""A held request locks its directory for all jobs in the jail, so it does not wait out a long outage of home."""


def listen_for_jails(run_dir: Path) -> socket.socket:
    """The non-blocking listener.  Raises OSError."""
    (path := clients_socket(run_dir)).parent.mkdir(0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    listener.bind(str(path))
    listener.listen(socket.SOMAXCONN)
    return listener


async def receive_mount(shim: socket.socket) -> tuple[JailUser, int, int] | None:
    """The jail's user, the FUSE device and the mount's root; None if the shim has mounted nothing."""
    await until_readable(shim.fileno())
    message, fds, _, _ = socket.recv_fds(shim, _USER_BYTES, 2, socket.MSG_CMSG_CLOEXEC)
    match fds:
        case [device, root]:
            return msgspec.json.decode(message, type=JailUser), device, root
    for fd in fds:  # this process has too many descriptors for the other
        os.close(fd)
    return None


class JailLine:
    """The connection on the non-blocking socket `shim`, for a jail of `user`."""

    def __init__(self, shim: socket.socket, user: JailUser) -> None:
        self.user = user
        self._shim = shim
        self._asked: dict[int, asyncio.Future[int]] = {}

    async def run(self) -> None:
        """Take the shim's answers until it hangs up."""
        with contextlib.suppress(ConnectionResetError):
            while packet := await asyncio.get_running_loop().sock_recv(self._shim, ANSWER.size):
                self._answer(*ANSWER.unpack(packet))
        for request in self._asked:
            self._answer(request, errno.EHOSTDOWN)

    async def ask_for_recall(self, request: int, tid: int, node: int) -> int:
        """Wait until the thread is to repeat its call, or cannot.  Returns the errno for its request."""
        answer = self._asked[request] = asyncio.Future[int]()
        try:
            self._shim.send(CHANGE.pack(request, tid, node))
            return await asyncio.wait_for(answer, _HOLD_S)
        except OSError:  # no answer in time, or the shim has ended
            return errno.EHOSTDOWN
        finally:
            del self._asked[request]

    def _answer(self, request: int, error: int) -> None:
        if (answer := self._asked.get(request)) is not None and not answer.done():
            answer.set_result(error)
