"""Queues IN_Q_OVERFLOW, which tells a program that it has missed events and must look at its files again."""

from __future__ import annotations

import contextlib
import os

from migrated.linux import fs_syscalls

_OPEN, _CLOSE_NOWRITE = 0x20, 0x10
_EVENT_BYTES = 16
_BATCH = 256


def queue_overflow(fd: int) -> None:
    """Replace the queue of the inotify instance `fd` by one overflow event.  Raises OSError.

    No other process may read it meanwhile.  Only the kernel creates that event, so this fills the queue and then
    empties it up to the event, which takes about 30 ms with the default fs.inotify.max_queued_events.
    """
    _discard(fd, kept_bytes=0)  # an earlier overflow event would not be repeated
    with contextlib.ExitStack() as held:
        held.callback(os.close, file := os.memfd_create("overflow"))
        path = f"/proc/self/fd/{file}"
        watch = fs_syscalls.inotify_add_watch(fd, path, _OPEN | _CLOSE_NOWRITE)
        held.callback(fs_syscalls.inotify_rm_watch, fd, watch)  # its IN_IGNORED does not fit into the queue
        size_bytes = -1
        while size_bytes < (size_bytes := fs_syscalls.waiting_bytes(fd)):
            for _ in range(_BATCH):
                os.close(os.open(path, os.O_RDONLY))
    _discard(fd, kept_bytes=_EVENT_BYTES)


def _discard(fd: int, *, kept_bytes: int) -> None:
    if (size_bytes := fs_syscalls.waiting_bytes(fd) - kept_bytes) > 0:
        os.read(fd, size_bytes)
