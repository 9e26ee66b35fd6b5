"""Child processes that a shim forks for one blocking job, such as the page stream or the file server.

A child closes every descriptor it does not need (a stray copy of a pipe's end would prevent end-of-file), dies with the
shim, and reports its result only by its exit status.  The shim's event loop never runs in it.
"""

import asyncio
import logging
import os
import signal
import sys
import time
from collections.abc import Callable

from migrated.linux.process_title import set_title
from migrated.linux.syscalls import close_descriptors_except, set_parent_death_signal
from migrated.linux.syslog import log_descriptors

_log = logging.getLogger(__name__)
_POLL_S = 0.005


class Child:
    """A forked process with one job.  Owned by the shim's event loop."""

    def __init__(self, pid: int, name: str) -> None:
        self.pid = pid
        self.name = name
        self.status: int | None = None

    async def wait(self, timeout_s: float) -> int:
        """Wait for the child and return its exit status, or minus the signal that killed it.  Raises TimeoutError."""
        async with asyncio.timeout(timeout_s):
            while not self.ended():
                await asyncio.sleep(_POLL_S)
        assert self.status is not None
        return self.status

    def ended(self) -> bool:
        """Whether the child has ended; reaps it if so."""
        if self.status is None:
            try:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
            except ChildProcessError:
                self.status = 0
                return True
            if pid:
                self.status = os.waitstatus_to_exitcode(status)
        return self.status is not None

    def kill(self, after_s: float = 0.0, *, reaps: bool = True) -> None:
        """Give the child `after_s` to exit, and then kill it.  Blocks; with `reaps`, until it has ended."""
        end_s = time.monotonic() + after_s
        while time.monotonic() < end_s and not self.ended():
            time.sleep(_POLL_S)
        if self.ended():
            return
        os.kill(self.pid, signal.SIGKILL)
        if reaps:
            self.status = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def fork_child(name: str, keep: set[int], job: Callable[[], int]) -> Child:
    """Run `job` in a child that keeps only `keep`, standard error and the log; its result is the exit status.

    `name`: its role, see migrated.linux.process_title.
    """
    parent = os.getpid()
    sys.stderr.flush()
    pid = os.fork()
    if pid:
        return Child(pid, name)
    status = 1
    try:
        set_parent_death_signal(signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)
        set_title(name)
        signal.set_wakeup_fd(-1)
        for signo in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT):
            signal.signal(signo, signal.SIG_DFL)
        close_descriptors_except(keep | {2} | log_descriptors())
        status = job()
    except BaseException:
        _log.exception("child.failed", extra={"child": name})
    finally:
        sys.stderr.flush()
        os._exit(status)
