"""Recognises a missing resource, which must not be taken for an object that is gone."""

import ctypes
import errno
import functools
import resource
import select
import struct
from typing import Final

from migrated.linux.libc import libc

SPARE_DESCRIPTORS: Final = 64
_POLLFD: Final = struct.Struct("ihh")
_SHORTAGES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC, errno.EDQUOT})


def is_shortage(error: OSError) -> bool:
    """Whether the call lacked a descriptor, memory, disk space, or an instance or watch of inotify or fanotify."""
    return error.errno in _SHORTAGES


def check_spare_descriptors() -> None:
    """Raise OSError unless this process can open SPARE_DESCRIPTORS more.

    Much code takes a file of /proc that cannot be opened for a process that has ended.  So a shim checks this before it
    relies on what it has found.  The kernel gives out the highest numbers last, and poll(2) tells which are not open.
    """
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    all_closed = _highest_closed(limit)
    found = ctypes.create_string_buffer(all_closed, len(all_closed))
    if libc.poll(found, len(all_closed) // _POLLFD.size, 0) < SPARE_DESCRIPTORS or found.raw != all_closed:
        raise OSError(errno.EMFILE, f"openMosix uses nearly all of its {limit} descriptors; raise the daemon's limit")


@functools.lru_cache(maxsize=1)
def _highest_closed(limit: int) -> bytes:
    """The array of poll(2), as it leaves it for the highest numbers if none is open."""
    return b"".join(_POLLFD.pack(fd, 0, select.POLLNVAL) for fd in range(max(0, limit - SPARE_DESCRIPTORS), limit))
