"""Covers a guest's /proc/PID/stat, in which the host's kernel has another start time than home's, and fewer CPU ticks.

Programs know a process again by its PID and start time.  Few read the file, so it is covered when a guest first
opens it (examined_lookups.py).  The kernel removes the mount when the process is reaped.  Source: proc_pid_stat(5).
"""

import errno
import io
import stat
from collections.abc import Callable
from pathlib import Path

from migrated.guest.covers.home_paths import FileAnswer, HomePaths
from migrated.guest.covers.recall_mount import Enter, in_jail
from migrated.linux.procfs import stat_path
from migrated.mfs.protocol.fuse_structs import Header
from omprotocol.proc_stat import ProcStat

_STATE, _START_TICKS, _IS_WAITING = 0, 19, 32
"""The indexes in `ProcStat.fields` of the fields that are changed."""


class StatCover(HomePaths):
    """The file of the process `pid` of this machine.  `correct` may change the fields after the name, in a thread."""

    ROOT_MODE = stat.S_IFREG | 0o444

    def __init__(self, on_enter: Enter, pid: int, start_ticks: int, correct: Callable[[int, list[str]], None]) -> None:
        super().__init__(on_enter)
        self._pid, self._start_ticks, self._correct = pid, start_ticks, correct
        self._real: io.FileIO | io.BytesIO = io.BytesIO()

    async def cover_for(self, own_pid: int, caller: int) -> None:
        """Mount it in the jail of the thread `caller`, where the process has the PID `own_pid`.  Raises OSError."""
        mount = self.prepare(path := Path(stat_path(own_pid)))

        def open_and_mount() -> None:
            self._real = io.FileIO(path)
            mount()

        await in_jail(caller, open_and_mount)

    def close(self) -> None:
        """Stop serving it.  Idempotent."""
        super().close()
        self._real.close()

    def _fetch(self, head: Header, path: Path, answer: FileAnswer) -> None:
        try:
            self._real.seek(0)
            stat = ProcStat(self._real.read())
        except OSError, ValueError:  # the process has been reaped, or the jail has ended
            self._fail(head.unique, errno.ESRCH)
            return
        name, fields = stat.name, stat.fields
        fields[_START_TICKS] = str(self._start_ticks)
        if head.pid == self._pid:  # it waits only for this answer
            fields[_STATE], fields[_IS_WAITING] = "R", "0"
        self._correct(self._pid, fields)
        answer(self.ROOT_MODE, b"%s (%s) %s\n" % (path.parent.name.encode(), name, " ".join(fields).encode()))
