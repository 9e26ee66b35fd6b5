"""Stops a running guest for a move or a dump, and lets it run again unless its lease has lapsed."""

import contextlib
import logging
import socket

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.guest.dump import GuestDump, SaveSink
from migrated.guest.migrate_back import GuestCapture
from migrated.guest.migrate_in import in_background, send_heartbeats
from migrated.guest.migrate_on import sink_for
from migrated.guest.precopy import GuestPrecopy
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.inplace.attachments import Attachments
from migrated.linux.clock import now
from migrated.memory.stream import StreamBroken
from migrated.probe.progress import Stalled, unless_stalled
from migrated.ptrace.parasite_pages import remove_parasites
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.resources.interface.errors import Stays
from migrated.wire.framing import in_parts
from migrated.wire.memory_messages import StartRounds
from migrated.wire.messages import (
    Dumped,
    Failed,
    SendOn,
    WantPages,
)

_log = logging.getLogger(__name__)


class GuestDepartures:
    """The departures of one guest, one at a time.  `pages`: the listener of its port for pages.

    The methods that carry out an order of home send the answer.  After a failure the body runs on.
    """

    def __init__(self, guest: GuestState, calls: GuestCalls, pages: socket.socket) -> None:
        self._guest = guest
        self._calls = calls
        self._pages = pages
        self.rounds = GuestPrecopy(guest, calls, pages)
        self._captured: GuestCapture | None = None
        self._dump: GuestDump | None = None
        self.is_leased = True
        self._is_stopping = self._lacks_memory = False
        """A tree that is being stopped for a departure must be thawed first, even if it is held for memory."""
        self._awaits_recall_since_s: float | None = None

    async def dump(self, sink: SaveSink, *, leave_running: bool) -> Dumped:
        """Dump the tree by CRIU into `sink`, and return the state that the images lack.

        With `leave_running`, the sink must have everything when its `write_images` returns.  Otherwise the tree stays
        frozen until `resume`.  Raises Stays, MosixError, OSError, TimeoutError, ValueError, and the tree then runs on.
        """
        self._dump = GuestDump(self._guest, self._calls, sink)
        try:
            dumped = await self._dump.save()
        except Exception as error:
            self.resume()
            if not isinstance(error, Stays):
                remove_parasites(self._guest.pids())
            raise
        if leave_running:
            self.resume()
        return dumped

    async def send_on(self, order: SendOn) -> None:
        """Dump the tree to the next host.  It stays frozen until home sends Finish or Resume."""
        guest = self._guest
        try:
            await guest.at("guest-sending-on")
            async with in_background(send_heartbeats(guest.link, guest.work)):
                answer = await self.dump(sink_for(order, guest, self.rounds.precopy), leave_running=False)
        except Exception as error:
            await self._report_failure(error, f"Process {guest.spec.pid} could not be sent on")
            return
        await guest.link.send(answer)

    async def start_rounds(self, order: StartRounds) -> None:
        """Begin to copy the memory of the running tree."""
        try:
            self._begin_stopping()
            await self.rounds.start(order)
        except Exception as error:
            self.resume()
            await self._report_failure(error, f"The memory of process {self._guest.spec.pid} cannot be copied")
            return
        self._is_stopping = False
        self._calls.accept()
        self.thaw_if_leased()

    async def capture(self, *, is_for_point: bool) -> None:
        """Stop the tree and send its state, for a restore in place or a recovery point."""
        try:
            self._begin_stopping()
            with contextlib.closing(Attachments()) as attachments:
                async with unless_stalled():
                    self._captured = await GuestCapture.take(self._guest, self._calls, with_orphans=not is_for_point)
                    await self._guest.at("guest-captured")
                    if is_for_point:
                        self._captured.check_for_point()
                    captured = await self._captured.message(None if is_for_point else attachments)
                for part in attachments.messages():
                    await self._guest.link.send(part)
        except Exception as error:
            self.resume()
            await self._report_failure(error, f"The body of process {self._guest.spec.pid} cannot be captured")
            return
        for message in in_parts(captured):
            await self._guest.link.send(message)

    @property
    def is_captured(self) -> bool:
        """Whether `capture` holds the tree."""
        return self._captured is not None

    async def send_pages(self, order: WantPages) -> None:
        """Send the memory of the captured tree."""
        assert self._captured is not None
        await self._captured.send_pages(self._guest.link, order, self.rounds.precopy, self._pages)

    def kill_captured(self) -> None:
        """Kill the tree if it is held by ptrace."""
        if self._captured is not None:
            self._captured.kill()

    def resume(self, *, keeps_tracking: bool = False) -> None:
        """Undo the departure, however far it has got, and let the body run if it has a lease.  Idempotent.

        For `keeps_tracking`, see Resume.
        """
        self._is_stopping = False
        is_tracked = keeps_tracking and self.is_captured and self.rounds.precopy.begin_again()
        self._calls.accept()
        self._guest.reattach()
        if self._dump is not None:
            self._dump.undo()
            self._dump = None
        if self._captured is not None:
            self._captured.release()
            self._captured = None
        self.thaw_if_leased()  # also when it was frozen and then not captured
        if not is_tracked:
            self.rounds.end()

    def lease_lapsed(self) -> None:
        """Freeze the body until `lease_renewed`."""
        self.is_leased = False
        self.hold()

    def lease_renewed(self) -> None:
        """Let the body run again, unless it is departing."""
        self.is_leased = True
        self.thaw_if_leased()

    def hold_for_memory(self, is_short: bool) -> None:
        """Keep the tree from taking more memory, or stop doing so.  A departure that has begun is not disturbed."""
        if is_short != self._lacks_memory:
            self._lacks_memory = is_short
            if not self._is_stopping:
                self.thaw_if_leased()

    def hold_for_recall(self, is_on: bool) -> None:
        """Keep the tree from running on this host, even between attempts to capture it, or stop doing so."""
        self._awaits_recall_since_s = (self._awaits_recall_since_s or now()) if is_on else None
        if not self._is_stopping:
            self.thaw_if_leased()
        if self._awaits_recall_since_s and not self._guest.jail.is_frozen:
            self._calls.recalls.report_freeze(now() - self._awaits_recall_since_s)

    def _begin_stopping(self) -> None:
        self._is_stopping = True
        self.thaw_if_leased()

    def hold(self) -> None:
        """Begin to freeze the tree, without waiting."""
        if self._dump is None:  # during a dump it is already frozen, and CRIU must be able to thaw it
            self._guest.jail.hold()
            self._calls.recalls.restart(for_a_move=False)

    def thaw_if_leased(self) -> None:
        """Thaw the tree, or keep it frozen if the lease has lapsed, it awaits a recall or the host lacks memory."""
        jail = self._guest.jail
        if not self.is_leased or self._awaits_recall_since_s or (self._lacks_memory and not self._is_stopping):
            self.hold()
        elif self._dump is None:
            thaw_and_resume(jail.pids() if jail.is_frozen else (), jail)

    async def _report_failure(self, error: Exception, what: str) -> None:
        """Tell home why the move has failed."""
        pid = self._guest.spec.pid
        if isinstance(error, ProcessLookupError | ProcessGone):  # it ran until the freeze
            error = Stays(Why.ENDING())
        if isinstance(error, Stays):
            what = f"Process #{pid} is unmovable"
        elif isinstance(error, StreamBroken | Stalled):
            _log.warning("guest.not_moved", extra={"pid": pid, "why": str(error)})
        else:
            _log.error("guest.not_moved", exc_info=error, extra={"pid": pid})
        await self._guest.link.send(Failed.by(error, f"{what}: {str(error) or 'it took too long'}"))
