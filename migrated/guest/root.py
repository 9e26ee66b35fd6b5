"""The guest's root file system as the guest shim holds it: the FUSE descriptor and the process that pumps it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from dataclasses import dataclass

from migrated.jail.jail import Jail
from migrated.linux.fork_child import Child
from migrated.linux.procfs import status_fields
from omprotocol.timeouts import scaled

KILL_PATIENCE_S = scaled(1.0)
CLOSING_PATIENCE_S = scaled(2.0)
STOPPING_PATIENCE_S = scaled(2.0)


@dataclass
class GuestRoot:
    """`device`: /dev/fuse, to be mounted in the jail, None for a root of this node; `tell_mounted` starts the pump,
    and stops it when it is closed.
    """

    device: int | None
    carrier: Child | None
    tell_mounted: int = -1
    killed_since_s: float | None = None
    root: str = ""

    def mounted(self, jail: Jail) -> None:
        """The file system is mounted: requests will come.  Idempotent."""
        if self.tell_mounted >= 0 and not self.root:
            with contextlib.suppress(BrokenPipeError):
                os.write(self.tell_mounted, b"m")
        self.root = f"/proc/{jail.init_pid}/root"

    def close_device(self) -> None:
        """Close our copy: the pump's must be the last, so that its end frees whoever waits for home."""
        if self.device is not None:
            os.close(self.device)
            self.device = None

    def lost(self, body: int) -> bool:
        """Home's files are gone: the pump has ended, or `body` was killed and still waits for them."""
        if self.carrier is None:
            return False
        if not _cannot_die(body):
            self.killed_since_s = None
        elif self.killed_since_s is None:
            self.killed_since_s = time.monotonic()
        elif time.monotonic() - self.killed_since_s > KILL_PATIENCE_S:
            return True
        return self.carrier.ended()

    async def all_closed(self) -> None:
        """Return when home has closed what an ended process had open.

        Nobody there could execute a program before that which it has written.  The kernel tells of the closing without
        waiting for an answer, but everything is dealt with in order.
        """
        if self.root:
            with contextlib.suppress(OSError, TimeoutError):
                async with asyncio.timeout(CLOSING_PATIENCE_S):
                    await asyncio.to_thread(os.statvfs, self.root)

    def end(self) -> None:
        """Stop the pump and drop everything.  Idempotent."""
        if self.tell_mounted >= 0:
            os.close(self.tell_mounted)
            self.tell_mounted = -1
        if self.carrier is not None:
            self.carrier.kill(after_s=STOPPING_PATIENCE_S if self.root else 0.0)
        self.close_device()


def _cannot_die(pid: int) -> bool:
    """Whether a SIGKILL has reached the process and it is still there: it waits for home, or its cgroup is frozen."""
    try:
        fields = status_fields(pid)
    except OSError:
        return False
    pending = int(fields["SigPnd"], 16) | int(fields["ShdPnd"], 16)
    return bool(pending >> (signal.SIGKILL - 1) & 1) and fields["State"].split()[0] not in "ZX"
