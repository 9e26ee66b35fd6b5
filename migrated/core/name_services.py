"""The daemons that answer a process's lookups of users, groups and hosts.  Pure.

A process that is away asks home's daemon through its socket.  nscd and sssd also offer their caches as shared memory,
which cannot follow it.  Their clients use the socket whenever they cannot use the cache, and get the same answers.
"""

import re
import struct
from typing import Final

DIRECTORIES: Final = ("/run/nscd/", "/var/run/nscd/", "/run/systemd/userdb/", "/var/lib/sss/")
"""The C library tries sockets in these, even where no daemon is installed."""
NSCD_SOCKET: Final = re.compile(r"(/var)?/run/nscd/socket")
"""The only descriptors that nscd passes are those of its caches."""
LOOKUP_SOCKET: Final = re.compile(
    rf"{NSCD_SOCKET.pattern}|(/var)?/run/nslcd/socket|/var/lib/sss/pipes/nss|/run/systemd/userdb/\w[\w.]*"
)
"""Asking these changes nothing, so a job may do it again after a recovery."""
SSSD_CACHES: Final = "/var/lib/sss/mc/"
_NSCD_CACHES: Final = ("/var/cache/nscd/", "/var/db/nscd/", "/run/nscd/")
_NSCD_HEADER: Final = struct.Struct("=4i")
"""Of `struct database_pers_head` in glibc's nscd-client.h: version, header_size, gc_cycle, nscd_certainly_running."""
_NSCD_VERSION: Final = 2


def is_nscd_cache(path: str) -> bool:
    """Whether nscd keeps a cache in this file."""
    return path.startswith(_NSCD_CACHES)


def as_if_collecting(page: bytes) -> bytes:
    """The first page of a cache of nscd, changed to say that a garbage collection is running; b"" for another format.

    A client then reads no further, and one that was in the middle of a lookup discards what it has read.
    """
    if len(page) < _NSCD_HEADER.size:
        return b""
    version, size, cycle, _ = _NSCD_HEADER.unpack_from(page)
    return (
        _NSCD_HEADER.pack(version, size, cycle | 1, 1) + page[_NSCD_HEADER.size :] if version == _NSCD_VERSION else b""
    )
