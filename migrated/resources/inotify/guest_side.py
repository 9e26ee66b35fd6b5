"""Checks the inotify instances of an arriving guest."""

import contextlib
import os

from migrated.core.reasons.staying import Why
from migrated.linux.fs_syscalls import inotify_init
from migrated.probe.inotify_marks import has_watches, inotify_descriptors
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Arrival, GuestSide

_LEFT_TO_ROOT = 32


class GuestInotify(GuestSide):
    def at_barrier(self, arrival: Arrival) -> None:
        instances = [(pid, fd) for pid in arrival.host_pids.values() for fd in inotify_descriptors(pid)]
        for pid, fd in instances:
            if has_watches(pid, fd):  # a home shim of PREVIOUS_PROTOCOL sends those
                raise Stays(Why.WATCHES_FILES(fd=fd))
        if instances:
            _check_roots_instances()


def _check_roots_instances() -> None:
    """CRIU has made the guest's instances as root, whose services need some too.  Raises OSError if few are left."""
    with contextlib.ExitStack() as held:
        try:
            for _ in range(_LEFT_TO_ROOT):
                held.callback(os.close, inotify_init(os.O_CLOEXEC))
        except OSError as error:
            raise OSError(
                error.errno, "the host has few inotify instances; raise fs.inotify.max_user_instances"
            ) from None
