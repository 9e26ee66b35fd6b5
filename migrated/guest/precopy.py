"""Pre-copy, on a host: sends the guest's memory in rounds, to the next host or home, while the guest runs."""

import asyncio
import socket

from migrated.guest.freeze import freeze_jail, freeze_settled
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.memory.layout import inspect_memory
from migrated.memory.rounds import ROUNDS, Precopy
from migrated.memory.sharing import multiplying_reason
from migrated.memory.stream import PageStream
from migrated.memory.tracking import needs_freeze
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.short_transfers import prepare_resume
from migrated.wire.fault_points import fault_point
from migrated.wire.memory_messages import MemoryLayout, RoundsStatus, StartRounds
from migrated.wire.messages import Failed
from omprotocol.errors import MosixError


class GuestPrecopy:
    """`precopy` is that of the move in progress.  `listener`: the guest's port for pages."""

    def __init__(self, guest: GuestState, calls: GuestCalls, listener: socket.socket) -> None:
        self.precopy = Precopy()
        self._guest = guest
        self._calls = calls
        self._listener = listener
        self._sending: asyncio.Task[None] | None = None

    async def inspect(self) -> MemoryLayout:
        """The answer to InspectMemory."""
        pids = self._guest.pids_by_name()
        layout = await asyncio.to_thread(inspect_memory, pids)
        layout.why_not_on = await asyncio.to_thread(multiplying_reason, list(pids.values()))
        return layout

    async def start(self, order: StartRounds) -> None:
        """Start tracking, and send the rounds in the background.

        The tree may be left frozen, with its intercepted calls unanswered.  Raises MosixError, OSError, TimeoutError.
        """
        self.end()
        guest, jail = self._guest, self._guest.jail
        if needs_freeze():
            await self._calls.settle()
            waits = await freeze_settled(guest, self._calls, with_orphans=True)
            try:
                until_asleep(jail.pids())
                self.precopy.track(order.areas, guest.pids_by_name(), jail)
                await freeze_jail(jail, self._calls)
            finally:
                prepare_resume(jail.pids(), jail, waits)
        else:
            self.precopy.track(order.areas, guest.pids_by_name(), None)
        self._sending = asyncio.create_task(self._send(order, self.precopy), name="rounds")

    def end(self) -> None:
        """Stop the rounds and forget them.  Idempotent."""
        precopy, self.precopy = self.precopy, Precopy()
        sending, self._sending = self._sending, None
        if sending is not None and sending.cancel():
            sending.add_done_callback(lambda _: precopy.close())
        else:
            precopy.close()

    async def _send(self, order: StartRounds, precopy: Precopy) -> None:
        link = self._guest.link

        async def report(status: RoundsStatus) -> None:
            if link.is_connected:
                link.post(status)
            await fault_point(self._guest.spec.run_dir, "guest-round")

        try:
            with PageStream(order.secret, ROUNDS, may_compress=order.may_compress) as stream:
                if order.address:
                    await stream.in_thread(lambda: stream.connect(order.address, order.port))
                else:
                    await stream.in_thread(lambda: stream.accept(self._listener))
                await precopy.run(stream, report)
        except (MosixError, OSError) as error:
            pid, node = self._guest.spec.pid, self._guest.spec.node
            why = f"The memory of process {pid} could not be copied ({error}); it stays on node {node}."
            link.post(Failed.by(error, why))
        else:
            link.post(precopy.status)
