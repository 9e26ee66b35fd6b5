"""A user's ids, and acting with them in one thread."""

import contextlib
import os
import pwd
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass

from migrated.linux import syscalls
from migrated.linux.private_uid import swapped

_UCRED = struct.Struct("3i")


@dataclass(frozen=True, slots=True)
class Credentials:
    """The numeric user id, group id and supplementary groups with which files are accessed."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()


@contextlib.contextmanager
def acting_as(user: Credentials) -> Iterator[None]:
    """Give the calling thread alone the rights of `user` for the duration of the block.  Never await inside it."""
    if user.uid == 0:
        yield
        return
    syscalls.set_effective_ids(swapped(user.uid), user.gid, user.groups)
    try:
        yield
    finally:
        syscalls.set_effective_ids(0, 0, ())


def give_to(fd: int, uid: int, gid: int = -1) -> None:
    """fchown(2).  Raises OSError."""
    os.fchown(fd, swapped(uid), gid)


def peer_ids(sock: socket.socket) -> tuple[int, int, int]:
    """The PID, user and group that SO_PEERCRED reports."""
    pid, uid, gid = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return pid, swapped(uid), gid


def as_sender(pid: int, uid: int, gid: int) -> tuple[int, int, bytes]:
    """The control message that shows a receiver with SO_PASSCRED this sender."""
    return socket.SOL_SOCKET, socket.SCM_CREDENTIALS, _UCRED.pack(pid, swapped(uid), gid)


def account_name(uid: int) -> str:
    """The account that has this uid now, or "".  Not cached, as accounts change; may block on the name service."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return ""
