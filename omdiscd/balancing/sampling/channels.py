"""Finds the pipes, unix sockets and shared memory by which busy processes may be linked.  Read-only."""

import contextlib
import functools
import os
import re
import stat
import time
from collections.abc import Iterable
from concurrent.futures import Future
from typing import Final

from balancer.subtrees import OpenChannels
from migrated.linux.procfs import read_proc
from migrated.probe.maps import SEMAPHORE_PREFIX
from migrated.probe.shared_readings import read_once, shared_cpu_s
from migrated.probe.sockets.unix_diag import unix_sockets
from omdiscd.balancing.sampling.reader_thread import ReaderThread
from omdiscd.balancing.sampling.sampler import Seen, age_s

READ_PER_TICK: Final = 32
SHORTEST_S, LONGEST_S = 1.0, 30.0
"""Programs open most channels at their start.  So within these bounds, a reading holds until the age has doubled."""
READING_SHARE: Final = 0.002
"""Of a processor, for repeating the reading of one process."""
RENEWING_S: Final = 4.0
_SEGMENTS: Final = "/dev/shm/"
_DESCRIPTORS_MAX: Final = 64
_CHANNEL: Final = re.compile(r"(pipe|socket):\[(\d+)\]")
_SHARED_WRITABLE: Final = re.compile(r" rw.s \w+ (\S+ \d+) +(.*)")


class ChannelWatch:
    """Keeps the latest reading of each process."""

    def __init__(self, reader: ReaderThread | None = None) -> None:
        self._reader = reader or ReaderThread()
        self._started: dict[tuple[int, int, str], tuple[Seen, Future[tuple[OpenChannels, float]]]] = {}
        self._known: dict[tuple[int, int, str], tuple[float, OpenChannels, float]] = {}
        """Until when the reading holds, the reading, and its time."""
        self._renewed: dict[int, tuple[float, int]] = {}
        """By PID: when a new file in /dev/shm was seen, and the process group, which is then read more often."""

    def is_renewing_memory(self, entry: Seen) -> bool:
        """Whether the process has lately mapped a new file in /dev/shm.  Away, home would serve each such file."""
        return entry.pid in self._renewed

    def of(self, entries: Iterable[Seen], uptime: float, now: float) -> dict[int, OpenChannels]:
        """The channels by PID, without the processes whose turn has not come yet."""
        self._known = {key: known for key, known in self._known.items() if now < known[0] + LONGEST_S}
        self._renewed = {pid: seen for pid, seen in self._renewed.items() if now < seen[0] + RENEWING_S}
        self._take_results(uptime, now)
        groups = {group for _, group in self._renewed.values()}
        found, left = {}, 0 if self._reader.is_behind(now) else READ_PER_TICK
        for entry in entries:
            known = self._known.get(entry.key)
            is_due = known is None or now >= (known[2] + SHORTEST_S if entry.group in groups else known[0])
            if left and is_due and entry.key not in self._started:
                left -= 1
                self._started[entry.key] = entry, self._reader.start(now, functools.partial(_timed_read, entry.pid))
                self._take_results(uptime, now)
            if (known := self._known.get(entry.key)) is not None:
                found[entry.pid] = known[1]
        return found

    def _take_results(self, uptime: float, now: float) -> None:
        for key in [key for key, (_, started) in self._started.items() if started.done()]:
            entry, started = self._started.pop(key)
            (channels, cpu_s), known = started.result(), self._known.get(key)
            if any(_SEGMENTS in name for name in channels.memory.difference(known[1].memory if known else ())):
                self._renewed[entry.pid] = now, entry.group
            valid_s = max(SHORTEST_S, cpu_s / READING_SHARE, min(age_s(entry, uptime), LONGEST_S))
            self._known[key] = now + valid_s, channels, now


def _timed_read(pid: int) -> tuple[OpenChannels, float]:
    began_s = time.thread_time() - shared_cpu_s()
    return _read(pid), time.thread_time() - began_s


def _read(pid: int) -> OpenChannels:
    """Touches none of the process's files, whose server might not answer."""
    try:
        numbers = os.listdir(f"/proc/{pid}/fd")[:_DESCRIPTORS_MAX]
        shared = _SHARED_WRITABLE.findall(read_proc(pid, "maps").decode("latin-1"))
    except OSError:  # it has ended
        return OpenChannels()
    reads, writes, standard_input = set[int](), set[int](), 0
    for path in (f"/proc/{pid}/fd/{number}" for number in numbers):
        with contextlib.suppress(OSError):  # it was closed meanwhile
            if (found := _CHANNEL.fullmatch(os.readlink(path))) is None:
                continue
            inode = int(found[2])
            if path.endswith("/0"):
                standard_input = inode
            if found[1] == "pipe":  # the mode of the link is that of the descriptor
                (writes if os.lstat(path).st_mode & stat.S_IWUSR else reads).add(inode)
            elif peer := _peer_of(inode):
                reads.add(inode)
                writes.add(peer)
    memory = frozenset(
        file + _SEGMENTS * name.startswith(_SEGMENTS) for file, name in shared if SEMAPHORE_PREFIX not in name
    )
    return OpenChannels(frozenset(reads), frozenset(writes), memory, standard_input)


def _peer_of(inode: int) -> int:
    try:
        return found.peer if (found := read_once(unix_sockets).get(inode)) else 0
    except OSError:  # without sock_diag, the survey keeps a process with sockets at home
        return 0
