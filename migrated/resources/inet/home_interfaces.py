"""Shows a local guest home's network interfaces, which its own network namespace lacks.

Its shim runs in home's namespace, and creates the netlink sockets and makes the queries of netdevice(7) for it.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import socket
import struct
from functools import partial
from typing import Final

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.seccomp_notify import InterceptedCall, answer_with, answer_with_descriptor
from migrated.probe.maps import read_status

SOCKET, IOCTL = 41, 16
_SIOCGIFCONF: Final = 0x8912
_QUERIES: Final = frozenset({0x8910, 0x8913, 0x8915, 0x8917, 0x8919, 0x891B, 0x891D, 0x8921, 0x8927, 0x8933, 0x8942})
"""SIOCGIFNAME to SIOCGIFTXQLEN: those whose whole result is in their struct ifreq."""
_IFREQ_BYTES, _LIST_BYTES_MAX = 40, 1 << 20
_IFCONF: Final = struct.Struct("=i4xQ")


def answer_for_home(listener: int, call: InterceptedCall, jail_pid: int) -> bool:
    """Answer a call that asks about the network.  False for any other, or if it has a namespace of its own.

    Raises ProcessGone.
    """
    is_netlink = call.number == SOCKET and call.integer(0) == socket.AF_NETLINK
    if not is_netlink and not (call.number == IOCTL and call.integer(1) in {_SIOCGIFCONF, *_QUERIES}):
        return False
    try:
        if not os.path.samefile(f"/proc/{call.tid}/ns/net", f"/proc/{jail_pid}/ns/net"):
            return False
        (_give_socket if is_netlink else _query)(listener, call)
    except OSError as error:
        answer_with(listener, call, -errno.EFAULT if error.errno in (None, errno.EIO) else -(error.errno or 0))
    except (struct.error, OverflowError):  # like EIO, from reading the caller's memory
        answer_with(listener, call, -errno.EFAULT)
    return True


def _give_socket(listener: int, call: InterceptedCall) -> None:
    """The kernel allows a privileged request only if both the socket's creator and the sender have the capability."""
    status = read_status(call.tid)
    with acting_as(Credentials(int(status["Uid"].split()[1]), int(status["Gid"].split()[1]))):
        sock = socket.socket(socket.AF_NETLINK, call.integer(1), call.integer(2))
    with sock:
        answer_with_descriptor(listener, call, sock.fileno(), cloexec=bool(call.integer(1) & socket.SOCK_CLOEXEC))


def _query(listener: int, call: InterceptedCall) -> None:
    with open(f"/proc/{call.tid}/mem", "r+b", buffering=0) as memory, socket.socket() as sock:
        read, write = partial(os.pread, memory.fileno()), partial(os.pwrite, memory.fileno())
        if (command := call.integer(1)) == _SIOCGIFCONF:
            size, address = _IFCONF.unpack(read(_IFCONF.size, call.words[2]))
            found = ctypes.create_string_buffer(min(max(size, 0), _LIST_BYTES_MAX))
            ours = _IFCONF.pack(len(found), address and ctypes.addressof(found))
            size, _ = _IFCONF.unpack(fcntl.ioctl(sock, command, ours))
            if address:
                write(found.raw[:size], address)
            write(_IFCONF.pack(size, address), call.words[2])
        else:
            write(fcntl.ioctl(sock, command, read(_IFREQ_BYTES, call.words[2])), call.words[2])
    answer_with(listener, call, 0)
