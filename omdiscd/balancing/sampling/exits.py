"""Reports the exit of watched processes as it happens, through pidfds. Costs nothing while none exits."""

import asyncio
import errno
import itertools
import os
from collections.abc import Callable, Iterable

from omprotocol import linux_calls

MAX_WATCHED = 256
_GONE = (errno.ESRCH, errno.EINVAL, errno.ENOENT)  # the last two while a process is being reaped


class Exits:
    """Calls `ended` with the PID of each watched process that exits. Needs a running event loop."""

    def __init__(self, ended: Callable[[int], None]) -> None:
        self._ended = ended
        self._pidfds: dict[int, int] = {}

    def watch(self, pids: Iterable[int]) -> None:
        """Watch the first MAX_WATCHED of these processes, and no others. Raises OSError without free descriptors."""
        wanted = set(itertools.islice(pids, MAX_WATCHED))
        for pid in self._pidfds.keys() - wanted:
            self._close(pid)
        loop = asyncio.get_running_loop()
        for pid in wanted - self._pidfds.keys():
            try:
                self._pidfds[pid] = linux_calls.pidfd_open(pid)
            except OSError as error:
                if error.errno not in _GONE:
                    raise
                loop.call_soon(self._ended, pid)
            else:
                loop.add_reader(self._pidfds[pid], self._exited, pid)

    def _exited(self, pid: int) -> None:
        self._close(pid)
        self._ended(pid)

    def _close(self, pid: int) -> None:
        pidfd = self._pidfds.pop(pid)
        asyncio.get_running_loop().remove_reader(pidfd)
        os.close(pidfd)
