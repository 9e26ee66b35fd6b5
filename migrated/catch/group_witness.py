"""The witness: a child of a held process that shows which signals were sent to the whole process group.

Such a signal must reach the job's children too, but its siginfo is that of any other.  The witness shares its parent's
memory and descriptors, and pauses with all signals blocked, so a signal to the group stays pending there.  The kernel
signals the newest member of a group first.  Unlike a proxy child, the witness needs no injected call and no polling.

It dies with its parent, unless it has become the successor (`migrated.home.successor`).
"""

import asyncio
import contextlib
import os
import signal
from typing import Final

from migrated.linux.poll import readable
from migrated.linux.procfs import status_fields
from migrated.probe.status import children_of_thread
from omprotocol import linux_calls
from omprotocol.timeouts import scaled

_END_TIMEOUT_S: Final = scaled(5.0)


class GroupWitness:
    """The witness of the process `parent`, which is forking it.  Its parent must reap it after `kill`."""

    def __init__(self, parent: int) -> None:
        self._parent = parent
        self._pid = 0
        self._taken: set[int] = set()

    @property
    def pid(self) -> int:
        """0 while it has not been forked."""
        if not self._pid:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                self._pid = next(iter(children_of_thread(self._parent)), 0)
        return self._pid

    def take(self, signo: int) -> bool:
        """Whether the group has got this signal.  True only once, since it stays pending."""
        is_new = signo in self._untaken()
        if is_new:
            self._taken.add(signo)
        return is_new

    def take_all(self) -> list[int]:
        """The signals for which `take` would return True."""
        found = self._untaken()
        self._taken |= found
        return sorted(found)

    def _untaken(self) -> set[int]:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            status = status_fields(self.pid)
            pending = int(status["ShdPnd"], 16) | status["State"].startswith("T") << signal.SIGSTOP - 1
            return {signo for signo in range(1, signal.NSIG) if pending >> signo - 1 & 1} - self._taken
        return set()

    def kill(self) -> None:
        """Kill it, if it has been forked.  Its parent must be alive."""
        if self.pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    async def end(self) -> None:
        """Like `kill`, and wait until it can be reaped."""
        with contextlib.suppress(ProcessLookupError):  # it has died with its parent
            pidfd = linux_calls.pidfd_open(self.pid)
            try:
                self.kill()
                await asyncio.to_thread(readable, [pidfd], _END_TIMEOUT_S)
            finally:
                os.close(pidfd)
