"""The fence of one stay on a host: once it is closed, nothing that the body asks for is carried out at home.

It serves a recovery, a kill, and the removal of the host.  This is its part for the link; the file server has the other
(`migrated.mfs.server.undo.fence`).

SIGKILL ends the root's deputy at once, but not the root's children.  So from then on the body's messages are held until
the host has said whether there are any.  They end with the root if the host is silent, since the root runs on there and
may start more.
"""

import asyncio
import contextlib
import signal
from collections.abc import Callable
from typing import Final

from migrated.mfs.server.undo.fence import FileFence
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import BodyEnded, Message, Signal, UsageReport
from omprotocol.timeouts import scaled

CONFIRM_S: Final = scaled(2.0)
"""The time in which a host must acknowledge the kill of a root."""
_USUAL_S: Final = 0.5
"""A host has usually reported the root's end by then, and needs to acknowledge nothing."""
Deliver = Callable[[Message], None]


class JobFence:
    """For the job that the file server of `files` knows as `job`.  `pid`: its root at home."""

    def __init__(self, files: FileFence, job: int, pid: int) -> None:
        self._files, self._job = files, job
        self._held: list[tuple[Deliver, Message]] = []
        self._is_root_over = asyncio.Event()
        """Set when no further message can be the root's."""
        self._ended: BodyEnded | None = None
        files.add(job, pid)

    @property
    def is_closed(self) -> bool:
        return self._files.is_closed(self._job)

    def may_have_orphans(self, usage: UsageReport) -> bool:
        """Whether the root has left children, by the host's last report."""
        return bool(usage.members if self._ended is None else self._ended.orphans)

    def close(self) -> None:
        """Idempotent."""
        self._files.close(self._job)
        self._held.clear()

    def intercepts(self, message: Message, deliver: Deliver, *, is_root_dead: bool) -> bool:
        """Returns True if an effect is not to be handled now.  `deliver` may do that later."""
        is_killed = is_root_dead and not self._is_root_over.is_set()
        if isinstance(message, BodyEnded):
            self._ended = message
            if is_killed and not message.orphans:
                self.close()
            self._release()
            return False
        if is_killed and not self.is_closed:
            self._held.append((deliver, message))
            return True
        return self.is_closed

    async def kill_root(self, link: MessageLink) -> None:
        """The root's deputy has been killed: kill the root.  Closes the fence unless children can outlive it."""
        link.post(Signal(signal.SIGKILL, b""))
        if not await self._ends_within(_USUAL_S):
            try:
                async with asyncio.timeout(CONFIRM_S - _USUAL_S):
                    await link.caught_up()  # or the request for an acknowledgement would overtake the signal
                    await link.delivered()
            except TimeoutError:
                is_acknowledged = False
            else:
                is_acknowledged = not link.is_closed
            if not await self._ends_within(CONFIRM_S if is_acknowledged else 0) and not is_acknowledged:
                self.close()
        self._release()

    async def _ends_within(self, timeout_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._is_root_over.wait()
        return self._is_root_over.is_set()

    def _release(self) -> None:
        self._is_root_over.set()
        held, self._held = self._held, []
        for deliver, message in () if self.is_closed else held:
            deliver(message)
