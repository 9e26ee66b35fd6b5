"""Has a guest recalled before it changes another node's files through its host's /mfs, which passes no fence.

Such a request could wait out an outage, and be carried out after the job has ended at home.  So the client of /mfs
holds it and tells the jail's shim, which ends it as one in a RecallMount.  The shim's socket is named after the jail's
UTS namespace, which all processes in a jail share and cannot leave.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from migrated.jail.guest_records import GuestSpec
from migrated.jail.jail_users import JailUsers, published_users
from omprotocol.timeouts import scaled

_QUESTION: Final = struct.Struct("=2I")  # the thread, and the node whose file it is about to change
_ANSWER: Final = struct.Struct("=I")  # an errno
_HOLD_S: Final = scaled(60.0)
"""A held request locks its directory for all users of the mount, so it does not wait out a long outage of home."""


def _socket_path(run_dir: Path, namespace: int) -> Path:
    return run_dir / "mfs" / "jails" / str(namespace)


def connect_to_shim(run_dir: Path, tid: int) -> socket.socket | None:
    """In the client of /mfs: a connection to the shim of a thread; None if it is in no jail.  Raises OSError."""
    with contextlib.suppress(FileNotFoundError, ConnectionRefusedError), contextlib.ExitStack() as on_failure:
        if (namespace := os.stat(f"/proc/{tid}/ns/uts").st_ino) != os.stat("/proc/self/ns/uts").st_ino:
            shim = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
            shim.connect(str(_socket_path(run_dir, namespace)))
            on_failure.pop_all()
            return shim
    return None


async def ask_for_recall(shim: socket.socket, tid: int, node: int) -> int:
    """Wait until the thread is to repeat its call, or cannot.  Returns the errno for its request, and closes `shim`."""
    with shim, contextlib.suppress(OSError, struct.error):  # no answer in time, or the jail has ended
        shim.send(_QUESTION.pack(tid, node))
        async with asyncio.timeout(_HOLD_S):
            return int(_ANSWER.unpack(await asyncio.get_running_loop().sock_recv(shim, _ANSWER.size))[0])
    return errno.EHOSTDOWN


class ClusterChanges:
    """The shim's end.  `on_change` gets a thread, a function that ends its call with an errno, and what it uses."""

    def __init__(self, on_change: Callable[[int, Callable[[int], None], str], None]) -> None:
        self._on_change = on_change
        self._opened = contextlib.ExitStack()

    async def listen(self, spec: GuestSpec, init_pid: int) -> None:
        """Make the jail of `init_pid` known to the client.  Call this before anything runs in it.  Raises OSError."""

        async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            def end(error: int) -> None:
                writer.write(_ANSWER.pack(error or errno.EREMOTE))  # the call cannot succeed on the host
                writer.close()

            try:
                tid, node = _QUESTION.unpack(await reader.readexactly(_QUESTION.size))
            except (OSError, asyncio.IncompleteReadError):  # the client has ended
                writer.close()
            else:
                self._on_change(tid, end, f"/mfs/{node} for writing")

        # While it is open, no other namespace gets its number.
        self._opened.callback(os.close, namespace := os.open(f"/proc/{init_pid}/ns/uts", os.O_RDONLY | os.O_CLOEXEC))
        run_dir, number = Path(spec.run_dir), os.fstat(namespace).st_ino
        path = _socket_path(run_dir, number)
        path.parent.mkdir(0o700, exist_ok=True)
        self._opened.enter_context(published_users(run_dir, number, JailUsers(spec.home, dict(spec.users))))
        self._opened.callback(path.unlink, missing_ok=True)
        self._opened.callback((await asyncio.start_unix_server(take, path, backlog=socket.SOMAXCONN)).close)

    def close(self) -> None:
        """Call this once the jail has been killed.  Idempotent."""
        self._opened.close()
