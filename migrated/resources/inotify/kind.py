"""inotify watches on home's files.  Events at home are replayed on the host, so that its kernel reports them too.

The deputies' instances keep collecting all events, so a move loses none.  Where the replay cannot report an event, the
process is recalled and reads it at home.  Where neither is certain, it gets an overflow event.

The process is recalled before it creates an instance or changes its watches, when a watched object is renamed, removed
or unmounted, and when more than 65536 events are waiting.  If the recall keeps failing, events are held back for 20 s.
The replay then continues, and the overflow event follows when the process comes home.
"""

from __future__ import annotations

import contextlib
import fcntl
import os

from migrated.core.reasons.staying import Why
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.probe.inotify_marks import INOTIFY_LINK, watched_kinds
from migrated.resources.inotify.guest_side import GuestInotify
from migrated.resources.inotify.home_side import (
    HomeInotify,
)
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from omprotocol.reason import Reason

_READS = 0x1 | 0x10 | 0x20
"""IN_ACCESS, IN_CLOSE_NOWRITE and IN_OPEN.  Because of the caches, home's kernel and the host's each see only some."""
_ONESHOT = 0x8000_0000


class InotifyCheck(Check):
    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        if entry.kind == "directory" and _has_owner(pid, entry.fd):
            return [Why.WATCHES_BY_SIGNAL(fd=entry.fd)]
        if entry.target != INOTIFY_LINK:
            return None
        kinds = watched_kinds(pid, entry.fd)
        if kinds & _READS:
            return [Why.WATCHES_READS(fd=entry.fd)]
        return [Why.WATCHES_ONCE(fd=entry.fd)] if kinds & _ONESHOT else []


def _has_owner(pid: int, fd: int) -> bool:
    """F_NOTIFY makes its caller the owner of the open directory, and leaves no other trace."""
    with contextlib.ExitStack() as copies, contextlib.suppress(OSError):  # closed meanwhile, or opened with O_PATH
        copies.callback(os.close, copy := copy_descriptor(pid, fd))
        return fcntl.fcntl(copy, fcntl.F_GETOWN) != 0
    return False


INOTIFY = Resource("inotify", InotifyCheck, HomeInotify, GuestInotify)
