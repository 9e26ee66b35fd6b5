"""Recognises a missing resource, which must not be taken for an object that is gone."""

from __future__ import annotations

import errno
import resource
import select
from typing import Final

SPARE_DESCRIPTORS: Final = 64
_SHORTAGES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC, errno.EDQUOT})


def is_shortage(error: OSError) -> bool:
    """Whether the call lacked a descriptor, memory, disk space, or an instance or watch of inotify or fanotify."""
    return error.errno in _SHORTAGES


def check_spare_descriptors() -> None:
    """Raise OSError unless this process can open SPARE_DESCRIPTORS more.

    Much code takes a file of /proc that cannot be opened for a process that has ended.  So a shim checks this before it
    relies on what it has found.  The kernel gives out the highest numbers last, and poll(2) tells which are not open.
    """
    limit, highest = resource.getrlimit(resource.RLIMIT_NOFILE)[0], select.poll()
    for fd in range(max(0, limit - SPARE_DESCRIPTORS), limit):
        highest.register(fd, 0)
    if sum(events == select.POLLNVAL for _, events in highest.poll(0)) < SPARE_DESCRIPTORS:
        raise OSError(errno.EMFILE, f"openMosix uses nearly all of its {limit} descriptors; raise the daemon's limit")
