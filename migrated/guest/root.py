"""The guest shim's handle on the guest's root file system: the FUSE device and the FUSE proxy process.

A body that waits for a FUSE reply is in uninterruptible sleep, so every such wait is bounded: the connection is closed
after the lease plus the grace time, or within seconds if the body is killed.  For that the proxy is asked to stop and
never killed, because one of its threads may itself be waiting for a page from home.
"""

import asyncio
import contextlib
import os
import signal
import time
from dataclasses import dataclass

from migrated.jail.init_process import InitProcess
from migrated.linux.fork_child import Child
from migrated.linux.procfs import status_fields
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.job_roots import JobRoots
from omprotocol.timeouts import scaled

KILL_TIMEOUT_S = scaled(1.0)
CLOSING_TIMEOUT_S = scaled(2.0)
STOP_TIMEOUT_S = scaled(2.0)


@dataclass
class GuestRoot:
    """The root file system of one guest.

    `device`: /dev/fuse, to be mounted in the jail; None once it is closed.  `tell_mounted`: a pipe to the FUSE proxy,
    which starts on the first byte and stops on EOF.  `init`: the process that is to mount it, if forked in advance.
    `jobs`: what the proxy of a standing jail knows of its jobs.  `held`: the requests that a proxy leaves to the shim.
    `roots`: where the proxy learns which process is the root of a job.
    """

    device: int | None
    proxy: Child | None
    tell_mounted: int = -1
    killed_since_s: float | None = None
    root: str = ""
    init: InitProcess | None = None
    jobs: JobNumbers | None = None
    held: HeldRequests | None = None
    roots: JobRoots | None = None

    def mounted(self, init_pid: int) -> None:
        """Have the FUSE proxy start serving: the file system is mounted in the jail of `init_pid`.  Idempotent."""
        if self.tell_mounted >= 0 and not self.root:
            with contextlib.suppress(BrokenPipeError):
                os.write(self.tell_mounted, b"m")
        self.root = f"/proc/{init_pid}/root"

    def close_device(self) -> None:
        """Close our copy of the device.

        The proxy must hold the last one, so that its exit fails all blocked requests.
        """
        if self.device is not None:
            os.close(self.device)
            self.device = None

    @property
    def has_ended(self) -> bool:
        """Whether there was a FUSE proxy, and it has ended."""
        return self.proxy is not None and self.proxy.ended()

    def lost(self, body: int) -> bool:
        """Whether home's files are unavailable: the FUSE proxy has ended, or `body` was killed and is still blocked."""
        if self.proxy is None:
            return False
        if not _cannot_die(body):
            self.killed_since_s = None
        elif self.killed_since_s is None:
            self.killed_since_s = time.monotonic()
        elif time.monotonic() - self.killed_since_s > KILL_TIMEOUT_S:
            return True
        return self.proxy.ended()

    async def all_closed(self) -> None:
        """Wait until home has closed the files of an ended process.

        Until then, a program that the process wrote cannot be executed at home.  The kernel sends FUSE releases
        asynchronously, but requests are handled in order, so one round trip is enough.
        """
        if self.root:
            with contextlib.suppress(OSError, TimeoutError):
                async with asyncio.timeout(CLOSING_TIMEOUT_S):
                    await asyncio.to_thread(os.statvfs, self.root)

    def end(self) -> None:
        """Stop the FUSE proxy and an unused init, and close all descriptors.  Idempotent."""
        if self.tell_mounted >= 0:
            os.close(self.tell_mounted)
            self.tell_mounted = -1
        if self.proxy is not None and self.root:
            self.proxy.kill(after_s=STOP_TIMEOUT_S, reaps=False)  # a thread of it may wait for a stalled disk
        elif self.proxy is not None:
            self.proxy.kill()
        if self.init is not None:
            self.init.dismiss()
        self.close_device()


def _cannot_die(pid: int) -> bool:
    """Whether the process lives on with SIGKILL pending: it is blocked on home, or its cgroup is frozen."""
    try:
        fields = status_fields(pid)
    except OSError:
        return False
    pending = int(fields["SigPnd"], 16) | int(fields["ShdPnd"], 16)
    return bool(pending >> (signal.SIGKILL - 1) & 1) and fields["State"].split()[0] not in "ZX"
