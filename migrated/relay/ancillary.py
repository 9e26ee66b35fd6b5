"""Passed descriptors (SCM_RIGHTS) in the ancillary data of a unix socket."""

import array
import os
import socket
from collections.abc import Iterable, Sequence
from typing import Final

Ancillary = list[tuple[int, int, bytes]]
RIGHTS_BYTES: Final = socket.CMSG_SPACE(4 * 253) + socket.CMSG_SPACE(12)
"""Room for the most descriptors of one message (SCM_MAX_FD), and for credentials."""


def rights(fds: Sequence[int]) -> Ancillary:
    """The ancillary data that passes `fds`."""
    return [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", fds).tobytes())] if fds else []


def descriptors_in(ancillary: Ancillary) -> list[int]:
    """The descriptors that a recvmsg(2) has received."""
    passed = (data for level, kind, data in ancillary if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS))
    return [fd for data in passed for fd in array.array("i", data)]


def close_all(fds: Iterable[int]) -> None:
    """Close each of these descriptors."""
    for fd in fds:
        os.close(fd)
