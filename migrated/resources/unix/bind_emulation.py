"""Emulates bind(2) for the body's unix datagram sockets, so that home learns of the name in time.

A process that then receives a datagram from the socket must find its name at home, and home must know that the name
belongs to a datagram socket.  The abstract name of a stream socket must be free at home, where it is bound later.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import struct
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from migrated.linux import syscalls
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.mfs.server.socket_files import FOR_DATAGRAMS
from migrated.probe.maps import read_status
from migrated.probe.status import read_facts
from migrated.relay.pending_syscalls import PendingSyscalls, socket_of_call
from migrated.resources.unix.datagram_guest import GuestDatagrams
from omprotocol.errors import MosixError

_FAMILY: Final = struct.Struct("=H")
_ADDRESS_BYTES: Final = 110


class BindEmulation(PendingSyscalls):
    """The emulated bind(2) calls of one guest."""

    def __init__(self) -> None:
        super().__init__()
        self.is_at_home = False

    def take(self, listener: int, call: InterceptedCall, pids: Collection[int], datagrams: GuestDatagrams) -> bool:
        """Carry out a bind(2) of a unix datagram or stream socket; False for any other.  Raises ProcessGone."""
        if (found := socket_of_call(call, pids)) is None:
            return False
        pid, sock = found
        if sock.family != socket.AF_UNIX or sock.type not in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            sock.close()
            return False
        self._begin(listener, lambda own: self._bind(own, call, pid, sock, datagrams), "bind")
        return True

    async def _bind(
        self, listener: int, call: InterceptedCall, pid: int, sock: socket.socket, datagrams: GuestDatagrams
    ) -> None:
        error: int | None = None  # None leaves the call to the kernel, which reports any error
        # A thread of its own, as the root directory stays changed.
        thread = ThreadPoolExecutor(1, "bind")
        try:
            with sock:
                name = _name(call)
                if name.startswith(b"\0"):
                    await datagrams.claim(name, sock.type)
                elif name and self.is_at_home:
                    return  # a plain bind(2) is enough: other processes see the same file
                if sock.type == socket.SOCK_STREAM:
                    return
                await asyncio.get_running_loop().run_in_executor(thread, _bind_as, pid, sock, name)
                datagrams.register(sock)
                error = 0
        except OSError as failure:
            error = failure.errno
        except MosixError:
            pass  # the caller has ended
        finally:
            thread.shutdown(wait=False)
            answer(listener, call, error)


def _name(call: InterceptedCall) -> bytes:
    """The address in the caller's memory; b"" for an autobind.  Raises OSError."""
    with open(f"/proc/{call.tid}/mem", "rb", buffering=0) as memory:
        memory.seek(call.words[1])
        address = memory.read(min(call.integer(2), _ADDRESS_BYTES))
    if address[: _FAMILY.size] != _FAMILY.pack(socket.AF_UNIX):
        raise OSError  # the kernel reports the error
    name = address[_FAMILY.size :]
    return name if name.startswith(b"\0") else name.partition(b"\0")[0]


def _bind_as(pid: int, sock: socket.socket, name: bytes) -> None:
    """Bind with the root, working directory, umask and credentials of `pid`.  Changes the thread's root."""
    facts = read_facts(pid)
    syscalls.unshare(syscalls.CLONE_FS)
    os.umask(int(read_status(pid)["Umask"], 8))
    root = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_CLOEXEC)
    try:
        os.chdir(f"/proc/{pid}/cwd")
        os.chroot(f"/proc/self/fd/{root}")
    finally:
        os.close(root)
    mode = stat.S_IMODE(os.fstat(sock.fileno()).st_mode)
    os.fchmod(sock.fileno(), mode | FOR_DATAGRAMS)
    try:
        with acting_as(Credentials(*facts.file_ids, facts.groups)):
            sock.bind(name)
    finally:
        os.fchmod(sock.fileno(), mode)
