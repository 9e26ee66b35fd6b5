"""A process that watches files stays at home, since only home's kernel sees all changes to them.

An inotify instance without watches moves.  The process is recalled before it adds one, or creates an instance.
"""

import contextlib
import os

from migrated.core.reasons.staying import Why
from migrated.linux.queues import unread_bytes
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.probe.inotify_marks import INOTIFY_LINK, has_watches
from migrated.resources.inotify.guest_side import GuestInotify
from migrated.resources.inotify.home_side import HomeInotify
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from omprotocol.reason import Reason


class InotifyCheck(Check):
    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        if entry.target != INOTIFY_LINK:
            return None
        if has_watches(pid, entry.fd):
            return [Why.WATCHES_FILES(fd=entry.fd)]
        return [Why.UNREAD_INOTIFY()] if _has_events(pid, entry.fd) else []


def _has_events(pid: int, fd: int) -> bool:
    with contextlib.ExitStack() as copies, contextlib.suppress(OSError):  # closed meanwhile
        copies.callback(os.close, copy := copy_descriptor(pid, fd))
        return unread_bytes(copy) > 0
    return False


INOTIFY = Resource("inotify", InotifyCheck, HomeInotify, GuestInotify)
