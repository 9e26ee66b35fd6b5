"""Serves a running guest, however its body was made: reports its events, and obeys home's orders."""

import asyncio
import contextlib
import logging
import signal
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.deputy.renice import apply_settings
from migrated.guest.departures import GuestDepartures
from migrated.guest.dispatch import GuestDispatcher
from migrated.guest.exit_reports import report
from migrated.guest.recall_request import recall_request
from migrated.guest.standing.exec_report import report_running, until_running
from migrated.guest.state import GuestState
from migrated.guest.usage import ids_of, usage_of
from migrated.jail.messages import (
    GroupSignaled,
    JailEvent,
    JailGone,
    LastId,
    LeaveParent,
    RequestRefused,
    RootEnded,
    RootKilled,
)
from migrated.jail.signal_delivery import pass_signal
from migrated.linux.clock import now
from migrated.memory.free_memory import HostMemory
from migrated.probe.thread_activity import until_idle
from migrated.probe.tree_memory import in_place_bytes
from migrated.resources.interface.guest_side import GuestSide
from migrated.wire.memory_messages import InspectMemory, StartRounds
from migrated.wire.messages import (
    BadMessage,
    BodyAsleep,
    Capture,
    Finish,
    LeaseGranted,
    Message,
    NextIds,
    Orphaned,
    Refuse,
    Resume,
    Resumed,
    SendOn,
    Signal,
    WantPages,
    WatchSleep,
)
from migrated.wire.placement_messages import WantRunning
from migrated.wire.recall_messages import AwaitRecall, RecallDeclined
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_MEMORY = HostMemory()
_FROZEN_FOR_MEMORY_S = scaled(120.0)
"""A guest that has not left by then runs on, since its own memory may be what the host lacks."""
_ASK_AGAIN_S = 2.0
"""Home refuses a request for which it has no room, and may have room later."""


class GuestSupervisor:
    """Serves one guest.  Its shim keeps the lease: `on_lease` gets the number of each request that home grants.

    `on_lease` is None for a placed job, whose link and lease outlast it.
    """

    def __init__(self, guest: GuestState, departures: GuestDepartures, on_lease: Callable[[int], None] | None) -> None:
        self._guest = guest
        self._spec = guest.spec
        self._link = guest.link
        self._departures = departures
        self._on_lease = on_lease
        self.cpu_s: float | None = None
        """The CPU time of the root and its children here, once it has ended."""
        self._orphaned = self._was_killed = False
        self._return_bytes = 0
        """What a return takes, as measured for the last request of this shortage of memory."""
        self._leaving: asyncio.Task[None] | None = None
        self._reporting: asyncio.Task[None] | None = None
        self._sleep_watch: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serve the guest until it has ended or left.  Raises LinkLost, BadMessage, MosixError, OSError."""
        dispatcher = GuestDispatcher(self._guest, self._lease_granted)
        tasks: set[asyncio.Task[Any]] = {
            asyncio.create_task(dispatcher.run(), name="from home"),
            asyncio.create_task(
                self._guest.relays.shared_input.run(self._guest.jail.pids, self._link.post), name="shared input"
            ),
            asyncio.create_task(self._leave_when_short_of_memory(), name="memory"),
            *(
                asyncio.create_task(self._run_kind(kind), name=type(kind).__name__)
                for kind in self._guest.kinds
                if type(kind).run is not GuestSide.run
            ),
        }
        order = asyncio.create_task(dispatcher.order(), name="order")
        event = asyncio.create_task(self._guest.events.next(), name="from the jail")
        try:
            while True:
                await asyncio.wait({order, event}, return_when=asyncio.FIRST_COMPLETED)
                if event.done():
                    if await self._jail_event(event.result()):
                        return
                    event = asyncio.create_task(self._guest.events.next(), name="from the jail")
                if order.done():
                    if not await self._from_home(order.result()):
                        return
                    order = asyncio.create_task(dispatcher.order(), name="order")
        finally:
            tasks |= set(filter(None, (order, event, self._leaving, self._reporting, self._sleep_watch)))
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _run_kind(self, kind: GuestSide) -> None:
        try:
            await kind.run()
        except Exception:  # the body is better off without this task than killed
            _log.exception("guest.task_failed", extra={"pid": self._spec.pid, "kind": type(kind).__name__})

    async def _leave_when_short_of_memory(self) -> None:
        """Ask for a recall before the kernel would kill a process, and keep the tree frozen until it has left."""
        guest, short_since_s, ask_at_s = self._guest, None, 0.0
        with contextlib.suppress(ProcessGone, FileNotFoundError, ProcessLookupError):  # it has ended
            while True:
                is_short, pause_s = _MEMORY.look(guest.body)
                if is_short and short_since_s is None:
                    if self._on_lease is None:
                        await until_running(guest.body)
                    short_since_s = ask_at_s = now()
                    self._departures.hold_for_memory(True)
                    _log.warning("guest.memory_short", extra={"pid": self._spec.pid, "home": self._spec.home})
                elif short_since_s is not None and (not is_short or now() > short_since_s + _FROZEN_FOR_MEMORY_S):
                    self._departures.hold_for_memory(False)
                    short_since_s = short_since_s if is_short else None
                    self._return_bytes = self._return_bytes if is_short else 0
                if is_short and now() >= ask_at_s and self._link.is_connected:
                    self._return_bytes = await asyncio.to_thread(in_place_bytes, guest.jail.pids())
                    ask_at_s = now() + _ASK_AGAIN_S
                    self._report_usage(last_id=0)  # home goes by the last report, and the tree may just have grown
                    self._link.post(replace(recall_request(guest.body, Cause.MEMORY), tid=0))
                await asyncio.sleep(pause_s)

    def tick(self) -> bool:
        """Between two lease renewals: begin a report of the body's usage.  Returns False if the guest must end."""
        if self._was_killed and not self._departures.is_leased and not self._guest.jail.pids():
            return False  # home reports SIGKILL for a guest that is gone, so nothing is left to tell it
        if self._orphaned and self._leaving is None and not self._guest.jail.pids():
            self._leaving = asyncio.create_task(self._leave(), name="last orphan has ended")
        if self._guest.root.lost(self._guest.body):
            _log.error("guest.files_lost", extra={"pid": self._spec.pid, "home": self._spec.home})
            return False
        self._guest.recalls.repeat_held()
        if self._link.is_connected:
            self._guest.counter.report()
            self._guest.recalls.check_orphans(self._guest.body)
        return True

    def _report_usage(self, last_id: int) -> None:
        usage = usage_of(self._guest.body, self._guest.descendants.with_new_children())
        others = ids_of(self._guest.jail.pids()) - {self._spec.pid, *usage.members}
        tree_bytes = self._return_bytes or usage.tree_bytes
        self._link.post(replace(usage, threads=sorted(others), last_id=last_id, tree_bytes=tree_bytes))

    async def _leave(self) -> None:
        await self._guest.flush()
        await self._link.delivered()
        self._link.close()

    async def _jail_event(self, event: JailEvent) -> bool:
        """Report an event of the body to home.  Returns True if the body has ended and left no descendants."""
        if isinstance(event, LastId) and self._link.is_connected:
            self._report_usage(event.value)
        if isinstance(event, GroupSignaled | RequestRefused):
            self._departures.thaw_if_leased()
        if isinstance(event, JailGone) or (isinstance(event, RootKilled) and event.signo == signal.SIGKILL):
            self._was_killed = True
        if isinstance(event, RootEnded):
            self.cpu_s = event.user_s + event.system_s
        left = await report(event, self._guest)
        if left is not None:
            self._orphaned = left > 0
        if left is not None and self._on_lease is not None:  # the file system and the link end with this guest
            await (self._link.caught_up() if left else self._link.delivered())
        return left == 0

    async def _from_home(self, message: Message) -> bool:
        """Carry out an order from home.  Returns False if the guest is to end."""
        match message:
            case Signal():
                if self._guest.descendants.continues_job(message) and self._guest.jail.pids():
                    # Continue the job as a whole, or a background reader could stop it again halfway.
                    self._departures.hold()
                for one in self._guest.descendants.addressed(message):
                    pass_signal(self._guest.jail, one, self._guest.body)
            case RecallDeclined():
                self._guest.recalls.declined(message)
            case AwaitRecall(is_on=is_on):
                self._departures.hold_for_recall(is_on)
            case Orphaned():
                self._guest.jail.request(LeaveParent())
            case NextIds(first=first):
                self._guest.counter.set(first - 1)
            case WantRunning():
                self._reporting = self._reporting or asyncio.create_task(report_running(self._guest), name="its exec")
            case InspectMemory():
                await self._link.send(await self._departures.rounds.inspect())
            case StartRounds():
                await self._departures.start_rounds(message)
            case WatchSleep(within_s=within_s):
                if self._sleep_watch is not None:
                    self._sleep_watch.cancel()
                self._sleep_watch = asyncio.create_task(self._report_sleep(within_s), name="sleep watch")
            case Capture(is_for_point=is_for_point):
                self._guest.recalls.is_wanted_home = message.is_for_recall
                if not is_for_point:
                    self._report_usage(last_id=0)  # home counts the CPU time of this stay by the last report
                self._guest.converts_registers = bool(message.registers)
                self._guest.home_registers = () if is_for_point else message.registers
                await self._departures.capture(is_for_point=is_for_point)
            case WantPages() if self._departures.is_captured:
                await self._departures.send_pages(message)
            case SendOn():
                self._report_usage(last_id=0)
                self._guest.converts_registers = message.converts_registers
                await self._departures.send_on(message)
            case Resume():
                self._departures.resume(keeps_tracking=message.keeps_tracking)
                await self._link.send(Resumed())
            case Finish() | Refuse():
                return False
            case _:
                raise BadMessage(f"{type(message).__name__} out of turn")
        return True

    async def _report_sleep(self, within_s: float | None) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await until_idle(self._guest.jail.pids)
        await self._guest.at("guest-asleep")
        self._link.post(BodyAsleep())

    def _lease_granted(self, lease: LeaseGranted) -> None:
        if self._on_lease is not None:
            self._on_lease(lease.number)
        apply_settings({self._spec.pid: self._guest.body, **self._guest.descendants.host_pids}, lease.changes)
        for settings in lease.changes.values():
            self._guest.affinities |= settings.processors
