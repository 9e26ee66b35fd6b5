"""A fast check of whether a network namespace has any TCP or UDP socket with a port.

It takes microseconds, whereas sock_diag(7) walks the tables of the whole machine.
Source of the format: net/ipv4/proc.c, net/ipv6/proc.c; `inuse` is counted for each namespace.
"""

import os
import re

_FILES = ("sockstat", "sockstat6")
_BYTES = 4096
_IN_USE = re.compile(rb"^(?:TCP|UDP)6?: inuse [1-9]", re.MULTILINE)
_UDP_IN_USE = re.compile(rb"^UDP6?: inuse [1-9]", re.MULTILINE)


class SocketCounts:
    """The socket counters of the network namespace in which the object is created.  Raises OSError; needs `close`."""

    def __init__(self) -> None:
        paths = [f"/proc/thread-self/net/{name}" for name in _FILES]
        self._files = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in paths if os.path.exists(path)]

    @property
    def any_in_use(self) -> bool:
        """Whether any socket is listening, connected, or able to receive a datagram."""
        return any(_IN_USE.search(os.pread(file, _BYTES, 0)) for file in self._files)

    @property
    def udp_in_use(self) -> bool:
        """Whether any socket is able to receive a datagram."""
        return any(_UDP_IN_USE.search(os.pread(file, _BYTES, 0)) for file in self._files)

    def close(self) -> None:
        """Close the files, which releases the namespace."""
        for file in self._files:
            os.close(file)
