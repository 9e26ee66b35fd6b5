"""Notes in the catcher where and when each run of a placeable program takes place, for the timeline.

A placed job causes no wake-up here: its placer's messages tell the times, and the stays travel with other reports.
A job at home causes about two, one to read its command line and one at its exit.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from typing import Final, Literal

import msgspec

from migrated.linux.procfs import read_proc
from omdiscd.core.job_files import file_of
from omprotocol import linux_calls
from omprotocol.bounded_dict import BoundedDict
from omprotocol.job_stays import JobStay

WATCHED_MAX: Final = 256
"""Of jobs at home, which need a descriptor each."""
UNTOLD_MAX: Final = 2048
TOLD_AT_ONCE: Final = 128
"""So that they fit into one packet, with a report."""
_EXEC_S, _EXEC_MAX_S = 0.02, 0.5
"""When a new command line is first looked for, and after which time it is given up.  The pauses between them double."""
_COMMAND_LINE_BYTES: Final = 1 << 15


class StayWatch:
    """`runs_placeable(pid)`: whether a process of this node runs a program that can be placed.  Raises OSError."""

    def __init__(self, runs_placeable: Callable[[int], bool]) -> None:
        self._runs_placeable = runs_placeable
        self._loop = asyncio.get_running_loop()
        self._starting: dict[int, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._lasting: dict[int, JobStay] = {}
        self._pidfds: dict[int, int] = {}
        self._untold: BoundedDict[tuple[int, float], JobStay] = BoundedDict(UNTOLD_MAX)
        self.on_stay: Callable[[JobStay], None] = lambda _stay: None
        """Gets each stay at once, when it begins and when it ends."""
        self.has_gap = False
        """Set when a job at home is left out because there are too many."""

    def starts_here(self, pid: int) -> None:
        """The process is executing a marked file at home.  Its new command line can only be read a moment later."""
        if len(self._starting) >= WATCHED_MAX or len(self._pidfds) >= WATCHED_MAX:
            self.has_gap = True
        elif pid not in self._pidfds:
            self._starting[pid] = time.monotonic()
            self._look_within(_EXEC_S)

    def placed(self, pid: int, node: int) -> None:
        """The program of the held process has been started on `node`."""
        if stay := _described(pid, time.monotonic(), "placed", node):
            self._begin(stay)

    def returned(self, pid: int) -> None:
        """The placed job goes on at home."""
        if stay := self._lasting.get(pid):
            self._begin_here(msgspec.structs.replace(stay, began=time.monotonic(), how="returned", node=0))

    def left_host(self, pid: int, cpu_s: float | None = None) -> None:
        """The placed job is not on its host any more.  Does nothing for another process."""
        if pid not in self._pidfds:
            self._end(pid, cpu_s)

    def take(self) -> list[JobStay]:
        """The stays that have begun or ended since the last call."""
        return [self._untold.pop(key) for key in list(self._untold)[:TOLD_AT_ONCE]]

    def _look_within(self, wait_s: float) -> None:
        due = self._loop.time() + wait_s
        if self._timer is None or self._timer.when() > due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(due, self._read_starting)

    def _read_starting(self) -> None:
        starting, self._starting, self._timer, now = self._starting, {}, None, time.monotonic()
        for pid, began in starting.items():
            with contextlib.suppress(OSError):  # it has ended
                if self._runs_placeable(pid) and (stay := _described(pid, began, "started", 0)):
                    self._begin_here(stay)
                elif now < began + _EXEC_MAX_S:
                    self._starting[pid] = began
                    self._look_within(max(_EXEC_S, now - began))

    def _begin_here(self, stay: JobStay) -> None:
        self._end(stay.pid)
        if len(self._pidfds) < WATCHED_MAX:
            with contextlib.suppress(OSError):  # it has ended, or is not the main thread
                pidfd = linux_calls.pidfd_open(stay.pid)
                self._begin(stay)
                self._pidfds[stay.pid] = pidfd
                self._loop.add_reader(pidfd, self._end, stay.pid)

    def _begin(self, stay: JobStay) -> None:
        self._end(stay.pid)
        self._lasting[stay.pid] = stay
        self._tell(stay)

    def _end(self, pid: int, cpu_s: float | None = None) -> None:
        if (pidfd := self._pidfds.pop(pid, None)) is not None:
            self._loop.remove_reader(pidfd)
            os.close(pidfd)
        if stay := self._lasting.pop(pid, None):
            self._tell(msgspec.structs.replace(stay, ended=time.monotonic(), cpu_s=cpu_s))

    def _tell(self, stay: JobStay) -> None:
        self.on_stay(stay)
        self._untold[stay.pid, stay.began] = stay


def _described(pid: int, began: float, how: Literal["started", "placed"], node: int) -> JobStay | None:
    """None if the process has ended, or has no command line yet.  Its `stat` is not read: that waits for an exec."""
    with contextlib.suppress(OSError):
        program = read_proc(pid, "comm").removesuffix(b"\n").decode(errors="replace")
        if words := read_proc(pid, "cmdline", _COMMAND_LINE_BYTES).split(b"\0")[:-1]:
            return JobStay(pid, began, how, node, os.stat(f"/proc/{pid}").st_uid, program, file_of(words[1:]))
    return None
