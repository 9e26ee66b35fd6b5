"""Carries passed descriptors (SCM_RIGHTS) between the two shims of a local guest, which run on one machine.

The data still travels over the link.  Its descriptors go through a socket pair, and `DescriptorsFollow` on the link
says to which data they belong.
"""

from __future__ import annotations

import array
import os
import socket
from collections.abc import Iterable, Sequence
from typing import Final, Self

from migrated.core.reasons.staying import Why

Ancillary = list[tuple[int, int, bytes]]
RIGHTS_BYTES: Final = socket.CMSG_SPACE(4 * 253) + socket.CMSG_SPACE(12)
"""Room for the most descriptors of one message (SCM_MAX_FD), and for credentials."""
SHARES_PASSED_FILE: Final = Why.SHARES_PASSED_FILE()
"""Why a local guest stays where it is."""
_FLAGS: Final = socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC


class WithDescriptors(bytes):
    """Data whose first byte carries the descriptors `fds`.  The caller that queues it closes them."""

    fds: list[int]

    def __new__(cls, data: bytes, fds: list[int]) -> Self:
        made = super().__new__(cls, data)
        made.fds = fds
        return made


class DescriptorChannel:
    """One shim's end of the socket pair.  Owns `sock`.  Never blocks."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock

    def send(self, fds: Sequence[int]) -> None:
        """Send copies of `fds`.  Raises OSError."""
        self._sock.sendmsg([b"\0"], rights(fds), socket.MSG_DONTWAIT)

    def receive(self) -> list[int] | None:
        """The descriptors of the peer's next `send`, which the caller must close; None if they cannot be had."""
        try:
            data, ancillary, flags, _ = self._sock.recvmsg(1, RIGHTS_BYTES, _FLAGS)
        except OSError:
            return None
        fds = descriptors_in(ancillary)
        if data and not flags & socket.MSG_CTRUNC:
            return fds
        close_all(fds)
        return None

    def close(self) -> None:
        """Close this end."""
        self._sock.close()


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
