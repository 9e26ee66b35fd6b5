"""Reads how many bytes of tasks wait in the queues of pools.  Takes nothing out of them.

The queue is taken to be the fullest pipe that a worker can only read.  `multiprocessing.Pool` writes all tasks of a
call into it at once, as far as they fit.
"""

import contextlib
import os
from collections.abc import Mapping, Sequence
from functools import partial

from balancer.pool_queue import PoolQueue, QueuedTasks, QueueReading
from migrated.core.errors import ProcessGone
from migrated.linux.queues import unread_bytes
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import read_descriptors
from omdiscd.balancing.sampling.reader_thread import ReaderThread
from omdiscd.balancing.sampling.sampler import Seen
from omdiscd.balancing.sampling.traffic import io_counters

LARGE_BYTES = 64e6
"""A smaller worker leaves before its queue has shown anything."""


class PoolQueues:
    """The queue of each pool, by the PID of its main process."""

    def __init__(self, reader: ReaderThread) -> None:
        self._reader = reader
        self._known: dict[int, PoolQueue] = {}

    def look(self, pools: Mapping[int, Sequence[Seen]], now: float) -> dict[int, QueuedTasks]:
        """Take the busy workers of each pool, and forget the other pools.  Returns the estimates that there are."""
        self._known = {main: queue for main, queue in self._known.items() if main in pools}
        found: dict[int, QueuedTasks] = {}
        for main, workers in pools.items():
            worker = max(workers, key=lambda one: one.cpu_s)
            if worker.rss_bytes < LARGE_BYTES or self._reader.is_behind(now):
                continue
            started = self._reader.start(now, partial(_read, main, worker))  # it waits for the pipe's lock
            reading = started.result() if started.done() else None
            if reading and (queued := self._known.setdefault(main, PoolQueue(reading)).estimate(reading)):
                found[main] = queued
        return found


def _read(main: int, worker: Seen) -> QueueReading | None:
    with contextlib.suppress(OSError, ProcessGone):  # one of the two has ended, or has closed a pipe
        written_bytes = io_counters(main)[1]
        pipes = [one for one in read_descriptors(worker.pid) if one.fd and one.kind == "pipe"]
        writable = {one.inode for one in pipes if one.access != os.O_RDONLY}
        unread = max((_unread_bytes(worker.pid, one.fd) for one in pipes if one.inode not in writable), default=0)
        return QueueReading(unread, written_bytes, worker.cpu_s)
    return None


def _unread_bytes(pid: int, fd: int) -> int:
    copy = copy_descriptor(pid, fd)
    try:
        return unread_bytes(copy)
    finally:
        os.close(copy)
